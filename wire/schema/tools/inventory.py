"""Derives the lists that tests compare with kactor's decisions: stable kinds, feature gates and gated fields."""
import re

OBJECT_META = "#/definitions/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"


def is_stable(version):
    return re.fullmatch(r"v\d+", version) is not None


def stable_kinds(definitions):
    """Returns `API_VERSION KIND` for each stable kind that has object metadata."""
    return sorted(
        f"{it['group']}/{it['version']} {it['kind']}".lstrip("/")
        for schema in definitions.values()
        for it in schema.get("x-kubernetes-group-version-kind", [])
        if is_stable(it["version"]) and schema["properties"].get("metadata", {}).get("$ref") == OBJECT_META
    )


def minor_of(spec):
    return int(spec["version"].split(".")[1])


def feature_gates(gates, minor):
    """Returns `NAME STAGE DEFAULT PREVIOUS_DEFAULT` for each gate. A gate that did not exist yet was `absent`."""
    newest = max(minor_of(spec) for gate in gates for spec in gate["versionedSpecs"])
    if newest != minor:
        raise ValueError(f"the feature gates are those of 1.{newest}, not of 1.{minor}")

    def default(gate, minor):
        specs = [it for it in gate["versionedSpecs"] if minor_of(it) <= minor]
        return "absent" if not specs else "on" if specs[-1]["default"] else "off"

    return sorted(
        f"{it['name']} {it['versionedSpecs'][-1]['preRelease']} {default(it, minor)} {default(it, minor - 1)}"
        for it in gates
    )


def gated_fields(definitions, types):
    """Returns `DEFINITION FIELD GATE` for each `+featureGate` marker in a stable version."""
    return sorted({
        f"{name} {field} {gate.strip()}"
        for name, schema in definitions.items()
        if "properties" in schema and is_stable(name.split(".")[-2])
        for field, member in types.fields_of(name).items()
        for marker in member.markers if marker.startswith("featureGate=")
        for gate in marker.removeprefix("featureGate=").split(",")
    })
