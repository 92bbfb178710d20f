"""Derives the types of the Kubernetes API from the OpenAPI document and the Go declarations.

The format is described in ../README.md and parsed by src/schema/built_in.rs.
"""
import go_types

SCALARS = {
    ("string", None): "s",
    ("string", "byte"): "y",
    ("integer", "int32"): "i",
    ("integer", "int64"): "l",
    ("number", "double"): "d",
    ("boolean", None): "b",
}
# These Go types have custom decoders, so the document does not show which values they accept.
SPECIAL = {
    "io.k8s.apimachinery.pkg.api.resource.Quantity": "quantity",
    "io.k8s.apimachinery.pkg.util.intstr.IntOrString": "int-or-string",
    "io.k8s.apimachinery.pkg.apis.meta.v1.Time": "time",
    "io.k8s.apimachinery.pkg.apis.meta.v1.MicroTime": "micro-time",
    "io.k8s.apimachinery.pkg.apis.meta.v1.FieldsV1": "object",
    "io.k8s.apimachinery.pkg.apis.meta.v1.Patch": "object",
    "io.k8s.apimachinery.pkg.runtime.RawExtension": "object",
}
# Defaults of associative-list keys, which the document omits (they are in the Go markers).
KEY_DEFAULTS = {
    ("io.k8s.api.core.v1.ContainerPort", "protocol"): "TCP",
    ("io.k8s.api.core.v1.ServicePort", "protocol"): "TCP",
    ("io.k8s.api.core.v1.LocalObjectReference", "name"): "",
    ("io.k8s.api.core.v1.ObjectReference", "name"): "",
}
OPTIONS = {
    "x-kubernetes-list-type": "lt",
    "x-kubernetes-list-map-keys": "lk",
    "x-kubernetes-map-type": "mt",
    "x-kubernetes-patch-strategy": "ps",
    "x-kubernetes-patch-merge-key": "pk",
}


def type_of(schema):
    if "$ref" in schema:
        return "@" + schema["$ref"].removeprefix("#/definitions/")
    kind = schema.get("type")
    if kind == "array":
        return "a" + type_of(schema["items"])
    if kind == "object":
        if "additionalProperties" not in schema:
            raise ValueError(f"unsupported schemaless object in a definition: {schema}")
        return "m" + type_of(schema["additionalProperties"])
    return SCALARS[kind, schema.get("format")]


def field(definition, name, schema):
    options = {short: schema[long] for long, short in OPTIONS.items() if long in schema}
    if (definition, name) in KEY_DEFAULTS:
        options["d"] = KEY_DEFAULTS[definition, name]
    kind = type_of(schema)
    return [kind, options] if options else kind


def definition(name, schema, types):
    row = {"n": name}
    gvks = schema.get("x-kubernetes-group-version-kind", [])
    if gvks:
        row["g"] = [[g["group"], g["version"], g["kind"]] for g in gvks]
    if name in SPECIAL:
        row["k"] = SPECIAL[name]
    elif "type" not in schema and "properties" not in schema:
        row["k"] = "any"
    else:
        assert schema["type"] == "object", name
        row["p"] = {f: field(name, f, s) for f, s in sorted(schema.get("properties", {}).items())}
        if (letters := types.zero_letters(name, row["p"])) and letters.strip(go_types.KEPT):
            row["z"] = letters
        # The API server gives an empty list `"items":[]`.
        is_list = name.endswith("List") and "items" in row["p"]
        if not is_list and (letters := types.unset_letters(name, row["p"])) and letters.strip(go_types.ABSENT):
            row["u"] = letters
    if schema.get("required"):
        row["r"] = schema["required"]
    if schema.get("x-kubernetes-map-type") == "atomic":
        row["a"] = 1
    return row


def derive(definitions, types):
    return [definition(name, schema, types) for name, schema in sorted(definitions.items())]
