"""The NOTICE files of the generated data."""
import textwrap

LICENSE = "Copyright the Kubernetes Authors, licensed under the Apache License, Version 2.0."
SEE_SOURCES = "wire/schema/tools/regenerate.py generates them; wire/schema/data/NOTICE lists its inputs."


def derive(version, sources):
    """Returns the text of each NOTICE file by path. `sources` says where the inputs came from."""
    samples = f"sample objects of Kubernetes {version} with every field set"
    paragraphs = {
        "wire/schema/data/NOTICE": [
            "tools/regenerate.py generates the files in this directory.",
            "descriptions.json.deflate has the descriptions of API types and fields from the schemas of the crate "
            "k8s-openapi (https://github.com/Arnavion/k8s-openapi), licensed under the Apache License, Version 2.0.",
            f"The other files hold facts about the Kubernetes {version} API: names, types, list types, map keys, patch "
            f"strategies, enumerations, defaults, kinds and feature gates. {LICENSE} None of its prose is included.",
            "The inputs, also of the protobuf descriptors, the default roles and the samples, were:",
        ],
        "wire/protobuf/data/NOTICE": [
            f"protobuf.json.deflate holds facts about the Kubernetes {version} API: the protobuf number, JSON name and "
            f"form of each type's fields. {LICENSE} {SEE_SOURCES}",
        ],
        "wire/protobuf/testdata/NOTICE": [
            f"samples.json.deflate holds {samples}, each as JSON and as protobuf (in base64). {LICENSE} {SEE_SOURCES}",
        ],
        "wire/schema/tests/samples/NOTICE": [f"The JSON files are {samples}. {LICENSE} {SEE_SOURCES}"],
        "wire/objects/testdata/NOTICE": [
            f"The JSON files are {samples}. {LICENSE} {SEE_SOURCES}",
            "The CustomResourceDefinition and the APIService were written for these tests.",
        ],
        "actors/api/data/NOTICE": [
            f"The JSON files are the default roles and bindings of Kubernetes {version}. {LICENSE} {SEE_SOURCES}",
            "The YAML files are this project's own.",
        ],
    }
    texts = {
        path: "\n\n".join(textwrap.fill(it, 120, break_on_hyphens=False) for it in texts) + "\n"
        for path, texts in paragraphs.items()
    }
    texts["wire/schema/data/NOTICE"] += f"\n{sources.strip()}\n"
    return texts
