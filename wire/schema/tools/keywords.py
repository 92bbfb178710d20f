"""Derives the OpenAPI keywords that only the served documents need: enumerations, defaults, unions and list types.

The published OpenAPI v2 document has no enumerations or defaults, so those come from the markers of the Go types.
"""
import json
import re

import go_types

ZERO_VALUES = {"string": "", "bool": False}


def derive(definitions, types):
    found = {}
    for name, schema in definitions.items():
        properties = schema.get("properties", {})
        members = types.fields_of(name) if properties else {}
        below = {field: of_field(it, members[field], types) for field, it in properties.items()}
        found[name] = without_empty({
            "properties": without_empty(below),
            "x-kubernetes-unions": schema.get("x-kubernetes-unions"),
        })
    return without_empty(found)


def without_empty(keywords):
    return {word: it for word, it in keywords.items() if it}


def of_field(schema, member, types):
    omit_empty = "omitempty" in go_types.json_tag(member)[1]
    keywords = of_type(member.package, member.imports, member.go_type, omit_empty, types)
    keywords |= without_empty({"x-kubernetes-list-type": schema.get("x-kubernetes-list-type")})
    for text in (it.removeprefix("default=") for it in member.markers if it.startswith("default=")):
        constant = re.fullmatch(r"ref\((?:(.*)\.)?(\w+)\)", text)
        keywords["default"] = types.constant(constant[1] or member.package, constant[2]) if constant else json.loads(text)
    return keywords


def of_type(package, imports, go_type, omit_empty, types):
    """As in Kubernetes, the default of a value that Go always serializes is its zero value."""
    if go_type.startswith("*"):
        return without_default(package, imports, go_type[1:], types)
    if go_type == "[]byte":
        return {}
    if container := re.fullmatch(r"(\[\]|map\[[\w.]+\])(.*)", go_type):
        word = "items" if container[1] == "[]" else "additionalProperties"
        return without_empty({word: without_default(package, imports, container[2], types)})
    if go_type in go_types.SCALARS:
        return {} if omit_empty else {"default": ZERO_VALUES.get(go_type, 0)}
    package, name = types.resolve(package, imports, go_type)
    if name in go_types.CUSTOM_SERIALIZED or re.fullmatch(r"JSON|JSONSchemaPropsOr\w+", name):
        return {}
    declared = types.types(package)[name]
    if not declared.target:
        return {"default": {}}
    keywords = of_type(package, declared.imports, declared.target, omit_empty, types)
    if {"enum", "k8s:enum"} & set(declared.markers):
        constants = [it for it, (its_type, *_) in types.constants[package].items() if its_type == name]
        keywords |= without_empty({"enum": sorted({types.constant(package, it) for it in constants})})
    return keywords


def without_default(package, imports, go_type, types):
    return {word: it for word, it in of_type(package, imports, go_type, True, types).items() if word != "default"}
