"""Generates clients from the OpenAPI document. Runs the Java ones against a node, and inspects the Unreal one.

Usage: run.py GALOO

`.ci/setup full` installs the generators and the Java clients' dependencies in GALOO_CACHE.
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from urllib.request import urlretrieve

from galoo_nodes import KILL_WITH_PARENT, expect, expect_equal, running

HERE = Path(__file__).resolve().parent
CACHE = Path(os.environ.get("GALOO_CACHE", Path.home() / ".cache/galoo"))
# The schemas of the document that the node serves, by name.
SCHEMAS = {}
GENERATOR = CACHE / "jars/openapi-generator.jar"
# Its library `native` does not compile if an alternative of a `oneOf` is a plain array.
OLD_GENERATOR = CACHE / "jars/openapi-generator-old.jar"
JAVA_CLIENTS = [(GENERATOR, "okhttp-gson"), (GENERATOR, "native"), (OLD_GENERATOR, "native")]
# The optimising compiler only slows short programs down.
QUICK_START = "-XX:TieredStopAtLevel=1"
COMMAND_SECONDS_MAX = 600


def run(*command):
    done = subprocess.run([*KILL_WITH_PARENT, *command], capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX)
    expect(done.returncode == 0, f"{command[:5]} failed:\n{done.stdout[-4000:]}{done.stderr[-8000:]}")


def generate(generator, language, directory, *options):
    document = directory.parent / "openapi.json"
    run("java", QUICK_START, "-jar", generator, "generate", "-i", document, "-g", language, "-o", directory, *options)


def check_java(cluster, generator, library, game):
    directory = cluster.scratch / game
    generate(generator, "java", directory, "--library", library)
    sources = [*(directory / "src/main").rglob("*.java"), *HERE.glob("*.java"), HERE / library / "Library.java"]
    classes = directory / "classes"
    class_path = f"{classes}:{CACHE}/openapi-java/libs/*"
    run("javac", f"-J{QUICK_START}", "-encoding", "UTF-8", "-proc:none", "-cp", class_path, "-d", classes, *sources)
    cluster.cli("game", "create", game, "--shards", "2")
    run("java", QUICK_START, "-cp", class_path, "Checks", cluster.urls[0], game)

    arena = f"{game}_arena"
    cluster.cli("game", "create", arena, "--shards", "2")
    cluster.cli("invariant", "set", arena, "gold", "--cell", "wallet:gold", "--floor", "0", "--conserved")
    cluster.cli("leaderboard", "create", arena, "high_score", "--cell", "stats:score")
    run("java", QUICK_START, "-cp", class_path, "Tutorial", cluster.urls[0], arena)


def resolve(schema):
    return SCHEMAS[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema


def check_discriminators():
    """Checks the mappings, which generators trust and validators ignore."""
    for name, schema in SCHEMAS.items():
        if discriminator := schema.get("discriminator"):
            key = discriminator["propertyName"]
            expected = {
                constant: choice["$ref"]
                for choice in schema["oneOf"]
                for constant in resolve(choice)["properties"][key]["enum"]
            }
            expect_equal(discriminator["mapping"], expected, f"the discriminator of {name}")


def unreal_fields(header):
    """Returns the type of each field of a model."""
    return {name: kind for kind, name in re.findall(r"^\t([\w<>:, ]+) (\w+)(?: = .*)?;$", header.read_text(), re.M)}


def check_unreal_player_ids(directory):
    # A model with the single field `Value` is written as that value, and not as an object.
    expect_equal(unreal_fields(directory / "Public/OpenAPIPlayerId.h"), {"Value": "FString"}, "PlayerId")
    source = (directory / "Private/OpenAPIPlayerId.cpp").read_text()
    writer = re.search(r"::WriteJson\(JsonWriter& Writer\) const\s*\{(.*?)\}", source, re.S)[1]
    expect_equal(writer.strip(), "WriteJsonValue(Writer, Value);", "the writer of PlayerId")

    models = set()
    for header in (directory / "Public").glob("*.h"):
        for name, kind in unreal_fields(header).items():
            if name in ("PlayerId", "PlayerIds", "AnonymousId", "Among"):
                element = re.sub(r"TOptional<|TArray<|>", "", kind)
                expect(element in ("FString", "OpenAPIPlayerId"), f"{header.name}: {name} is {kind}")
                models.add(header.stem.removeprefix("OpenAPI"))
    expect({"Event", "WriteEvent", "Write", "ReadRequest", "ScanRequest", "Player"} <= models, f"only {models}")


def check_unreal_unions(directory):
    """Unreal merges the alternatives into one class, which must be able to express each of them.

    The `properties` beside a `oneOf` ensure that: they have every constant, and every member that only some
    alternatives require. Otherwise the class has the last alternative's constants, and always writes those members.
    """
    unions = {name: schema["oneOf"] for name, schema in SCHEMAS.items() if "oneOf" in schema}
    expect({"AppendRequest", "Condition", "LeaderboardQuery", "Mutation", "Precondition"} <= set(unions), "the unions")
    for name, choices in unions.items():
        objects = [choice for choice in map(resolve, choices) if "properties" in choice]
        source = (directory / f"Private/OpenAPI{name}.cpp").read_text()
        always_written = set(re.findall(r'^\tWriter->WriteIdentifierPrefix\(TEXT\("(\w+)"\)', source, re.M))
        always_required = set.intersection(*(set(choice["required"]) for choice in objects))
        expect_equal(always_written, always_required, f"the members that {name} always writes")
        members = [member for choice in objects for member in choice["properties"].values()]
        constants = {constant for member in members for constant in member.get("enum", [])}
        expect_equal(set(re.findall(r'return TEXT\("(\w+)"\)', source)), constants, f"the constants of {name}")


def main():
    with running(sys.argv[1], 1) as cluster:
        document, _ = urlretrieve(f"{cluster.urls[0]}/v1/openapi.json", cluster.scratch / "openapi.json")
        SCHEMAS.update(json.loads(Path(document).read_text())["components"]["schemas"])
        check_discriminators()
        unreal = cluster.scratch / "unreal"
        generate(GENERATOR, "cpp-ue4", unreal)
        check_unreal_player_ids(unreal)
        check_unreal_unions(unreal)
        for number, (generator, library) in enumerate(JAVA_CLIENTS):
            check_java(cluster, generator, library, f"java{number}")
            print(f"{generator.name} with {library}: passed", flush=True)


if __name__ == "__main__":
    main()
