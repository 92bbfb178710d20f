"""Determines from the Go declarations how each field of a Kubernetes type is serialized when it is unset.

`Types(API, APIMACHINERY)` takes checkouts (or exports) of github.com/kubernetes/api and
github.com/kubernetes/apimachinery. Only field names, tags and the shape of types are used.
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

KEPT, OMITTED, WRITTEN = ".", "o", "w"


class Types:
    def __init__(self, api, apimachinery):
        self.roots = {"k8s.io/api": pathlib.Path(api), "k8s.io/apimachinery": pathlib.Path(apimachinery)}
        self.packages = {}

    def letters(self, definition, fields):
        """One letter per field: `.` a zero value is kept, `o` it is omitted, `w` it is always written."""
        package, name = self.package_of(definition)
        struct = self.types(package).get(name) if package else None
        if not struct or struct[0] != "struct":
            return None
        known = self.fields(package, name)
        return "".join(known.get(field, KEPT) for field in fields)

    def package_of(self, definition):
        for prefix, root in (("io.k8s.api.", "k8s.io/api"), ("io.k8s.apimachinery.", "k8s.io/apimachinery")):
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
                known[json_name] = self.letter(package, imports, go_type, options)
        return known

    def letter(self, package, imports, go_type, options):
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
