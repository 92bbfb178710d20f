"""Reads from the Go declarations what the OpenAPI document and the .proto files do not show.

`Types(DIRECTORY)` takes staging/src/k8s.io. Only names, tags, marker comments, string constants and the shape of types
are used.
"""
import collections
import pathlib
import re

TYPE = re.compile(r"^(?:type )?\s*(\w+)\s+(?:=\s*)?([^=\s].*)$")
FIELD = re.compile(r"^\s*(?:(\w+)\s+)?(\S.*?)\s+`([^`]*)`")
MARKER = re.compile(r"^\s*//\s*\+(\S.*?)\s*$")
CONSTANT = re.compile(r'^(?:const |\t)(\w+)(?: +([\w.]+))? += (?:([\w.]+)\()?("[^"]*"|[\w.]+)\)?\s*(?://.*)?$')
IMPORT = re.compile(r'^\s*(?:import )?(?:([\w.]+)\s+)?"(k8s\.io/[^"]+)"')
SCALARS = {"string", "bool", "byte", "rune"} | {f"{s}int{n}" for s in ("", "u") for n in ("", 8, 16, 32, 64)}
SCALARS |= {"float32", "float64"}
# Types with custom serialization. The code for each kind handles their unset values.
CUSTOM_SERIALIZED = {"Time", "MicroTime", "Duration", "Quantity", "IntOrString", "RawExtension", "FieldsV1"}

REPOSITORIES = ("api", "apimachinery", "apiextensions-apiserver", "kube-aggregator")
# Protobuf cannot tell an empty list from nil, so an empty list is read from storage as nil. These packages' objects
# are not stored, or keep their empty lists.
KEEP_EMPTY_LISTS = ("k8s.io/api/authentication/", "k8s.io/api/authorization/", "k8s.io/apimachinery/", "k8s.io/apiextensions-apiserver/")

KEPT, OMITTED, WRITTEN = ".", "o", "w"
ABSENT, ZERO, NULL, NULL_IF_EMPTY = ".", "z", "n", "e"


# `target` is the type behind a named type, and None for a struct.
Declaration = collections.namedtuple("Declaration", "target members imports markers")
# `name` is None for an embedded member.
Member = collections.namedtuple("Member", "package imports name go_type tags markers")


def json_tag(member):
    """Returns the member's JSON name and options. The name is empty if the member is inlined, and None without tag."""
    tag = re.search(r'json:"([^"]*)"', member.tags)
    name, *options = tag[1].split(",") if tag else [None]
    return ("" if "inline" in options else name), options


class Types:
    def __init__(self, directory):
        self.roots = {f"k8s.io/{name}": pathlib.Path(directory, name) for name in REPOSITORIES}
        self.packages = {}
        # package -> name -> (type, a quoted string or the name of another constant, imports)
        self.constants = collections.defaultdict(dict)

    def zero_letters(self, definition, fields):
        """One letter per field: `.` a zero value is kept, `o` it is omitted, `w` it is always written."""
        # These letters determine the stored form. CRDs and APIServices normalize theirs in their own code.
        if definition.startswith(("io.k8s.api.", "io.k8s.apimachinery.")):
            return self.letters(definition, fields, self.zero_letter)

    def unset_letters(self, definition, fields):
        """One letter per field for what an unset field is in a response: `.` absent, `z` zero, `n` or `e` null."""
        return self.letters(definition, fields, self.unset_letter)

    def letters(self, definition, fields, letter):
        known = self.fields_of(definition)
        if missing := sorted(set(fields) - set(known)):
            raise ValueError(f"the Go type of {definition} lacks {missing}; are the sources of one version?")
        return "".join(letter(known[field]) for field in fields)

    def fields_of(self, definition):
        """Returns the members of an OpenAPI definition by JSON name."""
        package, name = self.package_of(definition)
        if name not in self.types(package):
            raise ValueError(f"{definition} has no Go type; are the sources of one version?")
        return self.fields(package, name)

    @staticmethod
    def package_of(definition):
        *directories, name = definition.removeprefix("io.k8s.").split(".")
        return "/".join(["k8s.io", *directories]), name

    def directory(self, package):
        root = "/".join(package.split("/")[:2])
        return self.roots[root] / package.removeprefix(root + "/")

    def types(self, package):
        """Returns the declarations of one package by name."""
        if package not in self.packages:
            self.packages[package] = {}
            for path in sorted(self.directory(package).glob("*.go")):
                if not path.name.endswith("_test.go") and not path.name.startswith(("zz_", "generated")):
                    self.read(path.read_text(encoding="utf-8"), package)
        return self.packages[package]

    def read(self, text, package):
        imports, struct, grouped, pending = {}, None, False, []
        for line in text.splitlines():
            if line.lstrip().startswith("//") or not line.strip():
                pending += MARKER.findall(line)
                continue
            markers, pending = pending, []
            code = line.split("//")[0].rstrip() if "`" not in line else line
            if struct is not None:
                if code == ("\t}" if grouped else "}"):
                    struct = None
                elif member := FIELD.match(code):
                    struct.append(Member(package, imports, *member.groups(), markers))
            elif imported := IMPORT.match(code):
                alias, path = imported.groups()
                imports[alias or path.rsplit("/", 1)[-1]] = path
            elif code == "type (":
                grouped = True
            elif code == ")":
                grouped = False
            elif (code.startswith("type ") or grouped) and (declared := TYPE.match(code)):
                name, kind = declared.groups()
                if kind.startswith("struct"):
                    self.packages[package][name] = Declaration(None, members := [], imports, markers)
                    struct = None if kind.endswith("}") else members
                elif not kind.startswith(("interface", "func")):
                    self.packages[package][name] = Declaration(kind.strip(), [], imports, markers)
            elif constant := CONSTANT.match(line):
                name, go_type, cast, value = constant.groups()
                self.constants[package][name] = (go_type or cast, value, imports)

    def constant(self, package, name):
        """Returns the value of a string constant."""
        self.types(package)
        _, value, imports = self.constants[package][name]
        return value[1:-1] if value.startswith('"') else self.constant(*self.resolve(package, imports, value))

    def fields(self, package, name):
        declared = self.types(package)[name]
        if declared.target:
            return self.fields(*self.resolve(package, declared.imports, declared.target))
        known = {}
        for member in declared.members:
            json_name, _ = json_tag(member)
            if json_name == "":
                known |= self.fields(*self.resolve(package, member.imports, member.go_type.lstrip("*")))
            elif json_name not in (None, "-"):
                known[json_name] = member
        return known

    def unset_letter(self, member):
        kind, options = self.kind(member.package, member.imports, member.go_type), json_tag(member)[1]
        is_pointer = member.go_type.startswith(("*", "interface"))
        # `omitempty` never omits a struct, and the types with custom serialization are structs.
        is_struct = kind in ("struct", "kept") and not is_pointer
        if "omitzero" in options or ("omitempty" in options and not is_struct):
            return ABSENT
        if kind == "many":
            return NULL if member.package.startswith(KEEP_EMPTY_LISTS) else NULL_IF_EMPTY
        return NULL if is_pointer else ZERO

    def zero_letter(self, member):
        kind, options = self.kind(member.package, member.imports, member.go_type), json_tag(member)[1]
        if kind == "kept":
            return KEPT
        if kind == "struct":
            return OMITTED if "omitzero" in options else WRITTEN
        if kind == "many":
            return OMITTED  # nil is serialized as null or omitted, and an empty value is equivalent
        return OMITTED if {"omitempty", "omitzero"} & set(options) else WRITTEN

    def kind(self, package, imports, go_type):
        if go_type.startswith("*") or go_type.startswith("interface"):
            return "kept"
        if go_type.startswith(("[", "map[")):
            return "many"
        if go_type in SCALARS:
            return "scalar"
        package, name = self.resolve(package, imports, go_type)
        if name in CUSTOM_SERIALIZED:
            return "kept"
        declared = self.types(package).get(name)
        if not declared:
            raise ValueError(f"{package}.{name} is not declared")
        if not declared.target:
            return "struct"
        return self.kind(package, declared.imports, declared.target)

    @staticmethod
    def resolve(package, imports, go_type):
        if "." in go_type:
            alias, name = go_type.split(".", 1)
            return imports[alias], name
        return package, go_type
