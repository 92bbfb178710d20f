"""Extracts the descriptions for `kubectl explain` from the schemas in the source of the crate k8s-openapi."""
import re

STRING = r'"((?:[^"\\]|\\.)*)"'
SCHEMA = re.compile(r"impl crate::schemars::JsonSchema for \w+ \{\s*fn schema_name\(\) -> [^{]*\{\s*" + STRING)
# The source is generated, so the indentation shows what a line belongs to.
OF_TYPE = re.compile(r' {12}"description": ' + STRING)
FIELD = re.compile(r" {16}" + STRING + r": \(?\{")
OF_FIELD = re.compile(r' {20}(?:"description": |schema_obj.*insert\("description"\.into\(\), )' + STRING)
ESCAPES = {"n": "\n", "r": "\r", "t": "\t", "\\": "\\", '"': '"', "'": "'"}


def derive(directory):
    """Returns `{definition: [text, {field: text}]}`."""
    found = {}
    for path in sorted(directory.rglob("*.rs")):
        source = path.read_text(encoding="utf-8")
        if not (schema := SCHEMA.search(source)):
            continue
        entry = found[schema[1]] = ["", {}]
        for line in source[schema.end():].split("\n"):
            if text := OF_TYPE.match(line):
                entry[0] = unescape(text[1])
            elif name := FIELD.match(line):
                field = name[1]
            elif text := OF_FIELD.match(line):
                entry[1][field] = unescape(text[1])
    if not found:
        raise ValueError(f"{directory} has no schemas")
    return found


def unescape(literal):
    return re.sub(r"\\u\{(\w+)\}|\\(.)", lambda it: chr(int(it[1], 16)) if it[1] else ESCAPES[it[2]], literal)
