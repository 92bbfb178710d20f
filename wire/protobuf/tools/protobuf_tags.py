#!/usr/bin/env python3
"""Adds the CRD and APIService types, which kubectl does not contain, to data/protobuf.json.deflate.

The descriptors come from the struct tags in the package's Go source (`types*.go`). For apiextensions.k8s.io/v1:

    tools/protobuf_tags.py data/protobuf.json.deflate apiextensions/v1 types.go types_jsonschema.go

Field numbers never change, so existing entries are kept.
"""
import json, re, sys, zlib

out, package, sources = sys.argv[1], sys.argv[2], sys.argv[3:]
META = "k8s.io/apimachinery/pkg/apis/meta/v1."
OWN = f"k8s.io/api/{package}."
PLAIN = {"string": "string", "bool": "bool", "int32": "int", "int64": "int", "float64": "double", "metav1.Time": "time",
         "metav1.ObjectMeta": META + "ObjectMeta", "types.UID": "string", "JSON": "raw"}
structs, aliases, of = {}, {}, None
for line in "\n".join(open(it).read() for it in sources).splitlines():
    if begun := re.fullmatch(r"type (\w+) struct \{", line):
        of = structs.setdefault(begun[1], [])
    elif empty := re.fullmatch(r"type (\w+) struct ?\{\}", line):
        structs[empty[1]] = []
    elif alias := re.fullmatch(r"type (\w+) ([\w.\[\]]+)", line):
        aliases[alias[1]] = alias[2]
    elif line == "}":
        of = None
    elif field := of is not None and re.fullmatch(r"\s+(?:(\w+)\s+)?([\w.*\[\]]+)\s+`(.*)`", line):
        of.append(field.groups())


def form(name):
    if name in PLAIN:
        return PLAIN[name]
    # In JSON, such a union is encoded as just one of its fields: a schema, a boolean or a list.
    return ("either " if re.search(r"Or(Array|Bool|StringArray)$", name) else "") + OWN + name


def row(name, go_type, tags):
    protobuf = re.search(r'protobuf:"\w+,(\d+),.*?name=(\w+)', tags)
    if not protobuf:
        return None
    js = (re.search(r'json:"([^"]*)"', tags) or ["", protobuf[2]])[1].split(",")
    flags = ("p" if go_type[0] == "*" else "") + ("o" if "omitempty" in js[1:] else "")
    inner = go_type.lstrip("*")
    inner = aliases.get(inner, inner)
    shape = "one"
    if inner == "[]byte":
        return [int(protobuf[1]), js[0], shape, "bytes", flags]
    for prefix, found in (("[]", "list"), ("map[string]", "map")):
        if inner.startswith(prefix):
            shape, inner = found, inner[len(prefix):]
    return [int(protobuf[1]), js[0], shape, form(aliases.get(inner, inner)), flags]


facts = json.loads(zlib.decompress(open(out, "rb").read(), -15))
added = {OWN + name: [it for it in (row(*field) for field in fields) if it]
         for name, fields in structs.items() if name != "JSON" and not name.endswith("List")
         and not name.startswith("Conversion")}
facts["types"] = dict(sorted((added | facts["types"]).items()))
for name in added:
    for _, field, _, value, _ in facts["types"][name]:
        assert "." not in value or value.removeprefix("either ") in facts["types"], (name, field, value)
text = json.dumps(facts, separators=(",", ":"))
packed = zlib.compressobj(9, zlib.DEFLATED, -15)
blob = packed.compress(text.encode()) + packed.flush()
open(out, "wb").write(blob)
print(f"{package}: {len(added)} types, {sum(map(len, added.values()))} fields, {len(blob)} bytes packed")
