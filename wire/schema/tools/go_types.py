"""Determines from the Go declarations how each field of a Kubernetes type is serialized when it is unset.

`Types(DIRECTORY)` takes a directory with checkouts (or exports) of the `REPOSITORIES` of github.com/kubernetes.
Only field names, tags and the shape of types are used.
"""
import pathlib
import re

TYPE = re.compile(r"^(?:type )?\s*(\w+)\s+(?:=\s*)?([^=\s].*)$")
FIELD = re.compile(r"^\s*(?:(\w+)\s+)?(\S.*?)\s+`([^`]*)`")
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


class Types:
    def __init__(self, directory):
        self.roots = {f"k8s.io/{name}": pathlib.Path(directory, name) for name in REPOSITORIES}
        self.packages = {}

    def zero_letters(self, definition, fields):
        """One letter per field: `.` a zero value is kept, `o` it is omitted, `w` it is always written."""
        # These letters determine the stored form. CRDs and APIServices normalize theirs in their own code.
        if definition.startswith(("io.k8s.api.", "io.k8s.apimachinery.")):
            return self.letters(definition, fields, self.zero_letter)

    def unset_letters(self, definition, fields):
        """One letter per field for what an unset field is in a response: `.` absent, `z` zero, `n` or `e` null."""
        return self.letters(definition, fields, self.unset_letter)

    def letters(self, definition, fields, letter):
        package, name = self.package_of(definition)
        struct = self.types(package).get(name) if package else None
        if not struct or struct[0] != "struct":
            return None
        known = self.fields(package, name)
        return "".join(letter(*known[field]) if field in known else "." for field in fields)

    def package_of(self, definition):
        for prefix, root in ((f"io.k8s.{name}.", f"k8s.io/{name}") for name in REPOSITORIES):
            if definition.startswith(prefix):
                *directories, name = definition.removeprefix(prefix).split(".")
                return "/".join([root, *directories]), name
        return None, None

    def types(self, package):
        """name -> ("struct", lines, imports) or ("alias", type, imports) of one package."""
        if package in self.packages:
            return self.packages[package]
        found = self.packages[package] = {}
        root = next((r for r in self.roots if package.startswith(r + "/")), None)
        directory = self.roots[root] / package.removeprefix(root + "/") if root else None
        if not directory or not directory.is_dir():
            return found
        for path in sorted(directory.glob("*.go")):
            if path.name.endswith("_test.go") or path.name.startswith(("zz_", "generated")):
                continue
            self.read(path.read_text(), found)
        return found

    @staticmethod
    def read(text, found):
        imports, struct, grouped = {}, None, False
        for line in text.splitlines():
            code = line.split("//")[0].rstrip() if "`" not in line else line
            if struct is not None:
                if code == struct[0] + "}":
                    struct = None
                elif "`" in code and not code.lstrip().startswith("//"):
                    struct[1].append(code)
                continue
            if imported := IMPORT.match(code):
                alias, path = imported.groups()
                imports[alias or path.rsplit("/", 1)[-1]] = path
            elif code == "type (":
                grouped = True
            elif code == ")":
                grouped = False
            elif (code.startswith("type ") or grouped) and (declared := TYPE.match(code)):
                name, kind = declared.groups()
                if kind.startswith("struct"):
                    opened = ("\t" if grouped else "", [])
                    struct = None if kind.endswith("}") else opened
                    found[name] = ("struct", opened[1], imports)
                elif not kind.startswith(("interface", "func")):
                    found[name] = ("alias", kind, imports)

    def fields(self, package, name):
        _, lines, imports = self.types(package)[name]
        known = {}
        for line in lines:
            if not (match := FIELD.match(line)):
                continue
            go_type, tag = match.group(2), re.search(r'json:"([^"]*)"', match.group(3))
            if not tag:
                continue
            json_name, *options = tag.group(1).split(",")
            if "inline" in options or (not match.group(1) and not json_name):
                inner = self.resolve(package, imports, go_type.lstrip("*"))
                known |= self.fields(*inner) if inner[1] in self.types(inner[0]) else {}
            elif json_name != "-":
                known[json_name] = (package, imports, go_type, options)
        return known

    def unset_letter(self, package, imports, go_type, options):
        kind = self.kind(package, imports, go_type)
        is_pointer = go_type.startswith(("*", "interface"))
        # `omitempty` never omits a struct, and the types with custom serialization are structs.
        is_struct = kind in ("struct", "kept") and not is_pointer
        if "omitzero" in options or ("omitempty" in options and not is_struct):
            return ABSENT
        if kind == "many":
            return NULL if package.startswith(KEEP_EMPTY_LISTS) else NULL_IF_EMPTY
        return NULL if is_pointer else ZERO

    def zero_letter(self, package, imports, go_type, options):
        kind = self.kind(package, imports, go_type)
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
        if declared[0] == "struct":
            return "struct"
        return self.kind(package, declared[2], declared[1].strip())

    @staticmethod
    def resolve(package, imports, go_type):
        if "." in go_type:
            alias, name = go_type.split(".", 1)
            return imports[alias], name
        return package, go_type
