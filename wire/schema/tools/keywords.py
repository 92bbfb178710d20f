#!/usr/bin/env python3
"""Write data/keywords.json.deflate: enumerations, defaults, unions and explicit list types of the Kubernetes API.

Run it manually when the Kubernetes version changes; it is not part of the build:
    tools/keywords.py PATH/TO/kubernetes
The published documents are generated without enumerations, so those come from the generated Go definitions.
"""
import json
import pathlib
import re
import sys
import zlib

KEYWORDS = ("default", "x-kubernetes-unions", "x-kubernetes-list-type")
GENERATED = (
    "pkg/generated/openapi/zz_generated.openapi.go",
    "staging/src/k8s.io/apiextensions-apiserver/pkg/generated/openapi/zz_generated.openapi.go",
    "staging/src/k8s.io/kube-aggregator/pkg/generated/openapi/zz_generated.openapi.go",
)


def keywords(schema):
    """Returns the schema with only the keywords in KEYWORDS."""
    kept = {word: schema[word] for word in KEYWORDS if word in schema}
    below = {word: keywords(schema[word]) for word in ("items", "additionalProperties") if word in schema}
    properties = {name: keywords(it) for name, it in schema.get("properties", {}).items()}
    below["properties"] = {name: it for name, it in properties.items() if it}
    return kept | {word: it for word, it in below.items() if it}


def enumerations(source):
    """Yields (definition, field, the keyword below the field or None, values)."""
    imports = dict(re.findall(r'^\t(\w+) "(k8s\.io/[^"]+)"$', source, re.M))
    functions = {}
    for alias, name, function in re.findall(r"^\t\t(\w+)\.(\w+)\{\}\.OpenAPIModelName\(\): +(\w+)\(ref\)", source, re.M):
        if alias in imports:
            functions[function] = ".".join(["io.k8s", *imports[alias].split("/")[1:], name])
    definition = field = below = None
    for line in source.splitlines():
        if match := re.match(r"func (\w+)\(", line):
            definition = functions.get(match[1])
        elif match := re.match(r'\t{5}"([^"]+)": \{$', line):
            field, below = match[1], None
        elif match := re.match(r"\t{7}(Items|AdditionalProperties):", line):
            below = match[1][0].lower() + match[1][1:]
        elif match := re.match(r"(\t+)Enum: +\[\]interface\{\}\{(.*)\},$", line):
            yield definition, field, below if len(match[1]) > 7 else None, json.loads(f"[{match[2]}]")


def main():
    root = pathlib.Path(sys.argv[1])
    found = {}
    for path in sorted(root.glob("api/openapi-spec/v3/*.json")):
        for name, schema in json.loads(path.read_text()).get("components", {}).get("schemas", {}).items():
            found[name] = keywords(schema)
    for path in GENERATED:
        for definition, field, below, values in enumerations((root / path).read_text()):
            if definition in found:
                schema = found[definition].setdefault("properties", {}).setdefault(field, {})
                (schema.setdefault(below, {}) if below else schema)["enum"] = values
    text = json.dumps({name: it for name, it in found.items() if it}, separators=(",", ":"), sort_keys=True)
    target = pathlib.Path(__file__).parent.parent / "data" / "keywords.json.deflate"
    compressor = zlib.compressobj(9, zlib.DEFLATED, -15)
    target.write_bytes(compressor.compress(text.encode()) + compressor.flush())
    print(f"{len(found)} definitions, {text.count('enum')} enumerations, {target.stat().st_size} bytes compressed")


if __name__ == "__main__":
    main()
