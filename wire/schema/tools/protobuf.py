"""Derives the protobuf descriptors: numbers and wire types from generated.proto, JSON names from the Go types.

The format is parsed by wire/protobuf/src/descriptors.rs.
"""
import re

import go_types

META = "k8s.io/apimachinery/pkg/apis/meta/v1"
# kactor finds a kind's descriptor by its group, so these packages are renamed as if they were in k8s.io/api.
RENAMED = {
    "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1": "k8s.io/api/apiextensions/v1",
    "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1": "k8s.io/api/apiregistration/v1",
}
SCALARS = {"string": "string", "bytes": "bytes", "bool": "bool", "double": "double", "int32": "int", "int64": "int"}
# Messages whose JSON is not an object of their fields.
SPECIAL = {
    "k8s.io/apimachinery/pkg/api/resource.Quantity": "quantity",
    "k8s.io/apimachinery/pkg/util/intstr.IntOrString": "intorstring",
    f"{META}.Time": "time",
    f"{META}.MicroTime": "microtime",
    f"{META}.FieldsV1": "raw",
    "k8s.io/apimachinery/pkg/runtime.RawExtension": "raw",
    "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1.JSON": "raw",
}
MESSAGE = re.compile(r"^message (\w+) \{$(.*?)^\}$", re.M | re.S)
FIELD = re.compile(r"^  (?:(optional|repeated) ([\w.]+)|(map)<string, ([\w.]+)>) (\w+) = (\d+);$", re.M)
CARDINALITIES = {"optional": "one", "repeated": "list", "map": "map"}


class Descriptors:
    def __init__(self, types):
        self.types, self.files, self.found = types, {}, {}

    def messages(self, package):
        if package not in self.files:
            text = (self.types.directory(package) / "generated.proto").read_text(encoding="utf-8")
            self.files[package] = dict(MESSAGE.findall(text))
        return self.files[package]

    def add(self, package, name):
        """Adds a message and the messages of its fields. Returns the type of a field that holds it."""
        if special := SPECIAL.get(f"{package}.{name}"):
            return special
        declared = self.types.types(package)[name]
        if declared.target == "[]string":
            return "items"
        key = f"{RENAMED.get(package, package)}.{name}"
        if key not in self.found:
            rows = self.found[key] = []
            body = self.messages(package)[name]
            fields = FIELD.findall(body)
            if len(fields) != len(re.findall(r"^  \w.* = \d+.*;$", body, re.M)):
                raise ValueError(f"{key} has a field of an unsupported form")
            if declared.target:
                other_package, other_name = self.types.resolve(package, declared.imports, declared.target)
                declared = self.types.types(other_package)[other_name]
            members = {tagged_number(it): it for it in declared.members}
            for label, plain, is_map, value, field, number in fields:
                cardinality = CARDINALITIES[label or is_map]
                json_name, flags = json_form(members[number], field)
                rows.append([int(number), json_name, cardinality, self.field_type(package, plain or value), flags])
        # The JSON of such a union is just one of its fields: a schema, a boolean or a list.
        return f"either {key}" if name.startswith("JSONSchemaPropsOr") else key

    def field_type(self, package, name):
        if name in SCALARS:
            return SCALARS[name]
        *path, name = name.lstrip(".").removeprefix("k8s.io.").split(".")
        return self.add("/".join(["k8s.io", *path]).replace("_", "-") if path else package, name)


def tagged_number(member):
    tag = re.search(r'protobuf:"\w+,(\d+)', member.tags)
    return tag and tag[1]


def json_form(member, field):
    """Returns the JSON name and the flags: `p`ointer, `o`mitempty, omit`z`ero, in`l`ine."""
    name, options = go_types.json_tag(member)
    flags = {"p": member.go_type.startswith("*"), "o": "omitempty" in options, "z": "omitzero" in options, "l": name == ""}
    return field if name is None else name, "".join(flag for flag, is_set in flags.items() if is_set)


def derive(types):
    """Returns the descriptors of all stable packages, and of the options and metadata that every group shares."""
    descriptors = Descriptors(types)
    paths = types.roots["k8s.io/api"].glob("*/*/generated.proto")
    stable = [f"k8s.io/api/{it.parts[-3]}/{it.parts[-2]}" for it in paths if re.fullmatch(r"v\d+", it.parts[-2])]
    for package in [*stable, *RENAMED]:
        for name in descriptors.messages(package):
            descriptors.add(package, name)
    for name in descriptors.messages(META):
        if re.fullmatch(r"\w+Options|PartialObjectMetadata|Status", name):
            descriptors.add(META, name)
    return dict(sorted(descriptors.found.items()))
