"""Lists the routes, parameters, requests and responses of an OpenAPI document, as the items of signatures.py.

server/tests/clients/openapi.py checks that a node behaves as its document says, so comparing documents is enough.
References are expanded, because a client does not see them. `$.a[].b` is a path in a body, and `<op=put>` selects one
of several alternative objects.
"""

import json
import math
from collections.abc import Iterator
from functools import reduce
from typing import Any

from nodes import require

METHODS = ("get", "post", "put", "delete", "patch")
# For each type, what its limits measure, their keywords, and the lower limit if the schema has none.
LIMITS = {
    "string": ("length", "minLength", "maxLength", 0),
    "array": ("items", "minItems", "maxItems", 0),
    "object": ("members", "minProperties", "maxProperties", 0),
    "integer": ("integer", "minimum", "maximum", -math.inf),
    "number": ("number", "minimum", "maximum", -math.inf),
}
# A recursive schema is listed to this depth.
DEPTH_MAX = 8

Schema = dict[str, Any]


def union(alternatives: list[str]) -> str:
    return " | ".join(sorted(set(alternatives)))


class Document:
    """An OpenAPI 3.1 document."""

    def __init__(self, root: Schema) -> None:
        self.root = root

    def resolve(self, node: Schema) -> Schema:
        while "$ref" in node:
            _, _, kind, name = node["$ref"].split("/")
            node = self.root["components"][kind][name]
        return node

    def refine(self, base: Schema, refinement: Schema) -> Schema:
        """Combines two parts of an `allOf`, of which the second restricts properties of the first."""
        base, refinement = self.resolve(base), self.resolve(refinement)
        combined = base | refinement
        for key, value in refinement.items():
            if isinstance(value, dict) and key in base:
                combined[key] = self.refine(base[key], value)
        return combined

    def variants(self, schema: Schema) -> list[Schema]:
        """Returns the alternatives of a schema, each with exactly one type."""
        schema = self.resolve(schema)
        if parts := schema.get("allOf"):
            schema = reduce(self.refine, parts)
        require(schema.keys().isdisjoint(("const", "if", "not", "prefixItems")), f"cannot compare {schema}")
        if choices := schema.get("oneOf") or schema.get("anyOf"):
            return [variant for choice in choices for variant in self.variants(choice)]
        types = schema.get("type", "any")
        return [schema | {"type": name} for name in ([types] if isinstance(types, str) else types)]

    def tags(self, variant: Schema) -> list[str]:
        """Returns the names of an object among alternative objects: its constants, or else its first required key."""
        required = variant.get("required", [])
        for key in required:
            if values := self.resolve(variant["properties"][key]).get("enum"):
                return [f"<{key}={value}>" for value in values]
        return [f"<{''.join(required[:1])}>"]

    def value(self, name: str, schema: Schema, kind: str, is_optional: bool = False, depth: int = 0) -> Iterator[str]:
        """Yields the items of a value and of its contents. `kind` is `accepts` or `provides`."""
        variants = self.variants(schema)
        types = ["{}" if variant["type"] == "object" else variant["type"] for variant in variants]
        constants = [json.dumps(value) for variant in variants for value in variant.get("enum", [])]
        if kind == "accepts":
            unrestricted = [
                type_name for type_name, variant in zip(types, variants, strict=True) if "enum" not in variant
            ]
            yield f"{name}: accepts {union(unrestricted + constants)}"
            yield from self.constraints(name, variants)
        else:
            yield f"{name}: provides {union([*types, 'absent'] if is_optional else types)}"
            if constants:
                yield f"{name}: includes {union(constants)}"
        if depth == DEPTH_MAX:
            return

        for variant in variants:
            if variant["type"] == "array":
                yield from self.value(f"{name}[]", variant.get("items", {}), kind, depth=depth + 1)
            elif variant["type"] == "object":
                for tag in self.tags(variant) if types.count("{}") > 1 else [""]:
                    yield from self.members(name + tag, variant, kind, depth + 1)

    def members(self, name: str, schema: Schema, kind: str, depth: int) -> Iterator[str]:
        required = schema.get("required", [])
        if kind == "accepts":
            yield f"{name}: requires {union(required)}".rstrip()
        for key, member in schema.get("properties", {}).items():
            # A tag already has the value of its key.
            if name.endswith(">") and name.rpartition("<")[2].startswith(f"{key}="):
                continue
            yield from self.value(f"{name}.{key}", member, kind, key not in required, depth)
        if isinstance(others := schema.get("additionalProperties"), dict):
            yield from self.value(f"{name}.*", others, kind, depth=depth)

    def constraints(self, name: str, variants: list[Schema]) -> Iterator[str]:
        """Yields the limits and the default of a request's value. A missing limit is listed too, so it stays absent."""
        for variant in variants:
            if variant["type"] in LIMITS and "enum" not in variant and "properties" not in variant:
                measure, low, high, lowest = LIMITS[variant["type"]]
                highest = variant.get(high, variant.get("exclusiveMaximum", math.inf))
                yield f"{name} ({measure}): range {variant.get(low, lowest)}..{highest}"
            if "default" in variant:
                yield f"{name}: default {json.dumps(variant['default'])}"

    def request(self, route: str, operation: Schema) -> Iterator[str]:
        # A path's parameters are part of the route.
        parameters = [found for found in map(self.resolve, operation.get("parameters", [])) if found["in"] != "path"]
        body = self.resolve(operation.get("requestBody", {}))
        required = [part.get("name", "body") for part in [*parameters, body] if part.get("required")]
        yield f"{route}: requires {union(required)}".rstrip()
        for parameter in parameters:
            yield from self.value(f"{route} {parameter['in']} {parameter['name']}", parameter["schema"], "accepts")
        for media_type, media in body.get("content", {}).items():
            yield from self.value(f"{route} {body_name(media_type)}", media.get("schema", {}), "accepts")

    def response(self, name: str, response: Schema) -> Iterator[str]:
        for key, header in response.get("headers", {}).items():
            header = self.resolve(header)
            yield from self.value(f"{name} header {key}", header["schema"], "provides", not header.get("required"))
        for media_type, media in response.get("content", {}).items():
            yield from self.value(f"{name} {body_name(media_type)}", media.get("schema", {}), "provides")
            for event, schema in media.get("x-messages", {}).items():
                yield from self.value(f"{name} event {event} $", schema, "provides")

    def operation(self, route: str, operation: Schema) -> Iterator[str]:
        yield from self.request(route, operation)
        yield f"{route} status: includes {union(list(operation['responses']))}"
        for status, response in operation["responses"].items():
            # Many routes share each error response, which is listed once under its own name.
            shared = response.get("$ref", "").rpartition("/")[2]
            yield from self.response(f"{shared or route} {status}", self.resolve(response))


def body_name(media_type: str) -> str:
    return "$" if media_type == "application/json" else f"{media_type} $"


def items(root: Schema) -> list[str]:
    """Returns the `openapi` list."""
    document, lines = Document(root), []
    for path, item in root["paths"].items():
        for method in (method for method in METHODS if method in item):
            route = f"{method.upper()} {path}"
            prefixes = [json.dumps(server["url"]) for server in item.get("servers", root["servers"])]
            lines.append(f"{route} prefix: includes {union(prefixes)}")
            parameters = item.get("parameters", []) + item[method].get("parameters", [])
            lines += document.operation(route, item[method] | {"parameters": parameters})
    return list(dict.fromkeys(lines))
