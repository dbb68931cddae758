"""Checks an OpenAPI 3.1 document: it must follow the specification, and every JSON
body must have an example that matches its schema and uses only declared fields.
Exits with 3 if it finds errors."""

import copy
import json
import re
import sys

from jsonschema import Draft202012Validator
from openapi_spec_validator import OpenAPIV31SpecValidator

METHODS = ("get", "put", "post", "delete", "patch")
with open(sys.argv[1], encoding="utf-8") as file:
    document = json.load(file)
faults = [f"specification: {e.message}" for e in OpenAPIV31SpecValidator(document).iter_errors()]

bare = {}
for path in document["paths"]:
    other = bare.setdefault(re.sub(r"\{[^}]*\}", "{}", path), path)
    if other != path:
        faults.append(f"paths: {path} is the same as {other}")


def strict(schema):
    """Treats undeclared fields in an example as errors."""
    if isinstance(schema, dict):
        out = {k: strict(v) for k, v in schema.items()}
        if isinstance(schema.get("properties"), dict) and schema.get("type") == "object":
            out.setdefault("additionalProperties", False)
        return out
    return [strict(v) for v in schema] if isinstance(schema, list) else schema


components = strict(copy.deepcopy(document.get("components", {})))
examples = 0


def resolve(node):
    while "$ref" in node:
        name = node["$ref"].split("/")[1:]
        node = document
        for part in name:
            node = node[part]
    return node


def body(where, node):
    """Checks the example of a request or response."""
    global examples
    media = resolve(node).get("content", {}).get("application/json")
    if media is None:
        return
    if "example" not in media:
        faults.append(f"{where}: there is no example")
        return
    examples += 1
    schema = {"components": components, "allOf": [strict(media["schema"])]}
    for error in Draft202012Validator(schema).iter_errors(media["example"]):
        faults.append(f"{where}: {error.json_path}: {error.message}")


ids = {}
for path, item in document["paths"].items():
    for method in METHODS:
        if method not in item:
            continue
        operation, where = item[method], f"{method.upper()} {path}"
        name = operation.get("operationId")
        if name is None or name in ids:
            faults.append(f"{where}: operationId {name} is that of {ids.get(name)}")
        ids[name] = where
        if "requestBody" in operation:
            body(f"{where}: request", operation["requestBody"])
        for code, response in operation.get("responses", {}).items():
            if code != "default":
                body(f"{where}: {code}", response)
if faults:
    print("\n".join(faults))
    sys.exit(3)
print(f"{len(ids)} operations, {examples} examples: no fault")
