"""Lists the subcommands, flags, flag values, positional arguments and environment variables of a release."""

import re
from pathlib import Path

from nodes import RecordingError, execute, require
from source_tree import product_code

# Each argument is recorded with the first of these values that it accepts. `--help` exits before a value is used.
SAMPLE_VALUES = ["1", "1s", "127.0.0.1:0", "s1:1", "auto", "cells", "int", "2026-03-01T12:00:00Z", "UTC"]

# Values that the help text gives only in prose. They apply to a flag of that name whose help mentions one of them.
UNLISTED_VALUES = {
    "--time-unit": ["s", "ms", "us", "ns", "ticks", "filetime", "rfc3339", "auto"],
    "--family": ["meta", "cells", "history", "chunks", "producers", "rollups"],
    "--ttl": ["500ms", "90s", "15m", "15min", "12h", "30d", "never"],
    "--retention": ["90d", "never"],
    "--history-retention": ["12h", "default"],
    "--format": ["ndjson", "json", "csv", "tsv", "parquet"],
    "--encoding": ["utf-16le", "windows-1252", "shift_jis"],
    "--cleanup-policy": ["delete", "compact", "compact,delete"],
    "--decimal": ["point", "comma"],
    "--time-format": ["day-first", "month-first", "excel", "auto"],
    "--from": [
        "posthog",
        "mixpanel",
        "amplitude",
        "segment",
        "ga4",
        "firebase",
        "unity",
        "playfab",
        "gameanalytics",
        "aws",
        "snowplow",
        "none",
        "auto",
    ],
}

# Variables that the program reads itself, so the help text does not list them.
UNLISTED_VARIABLES = ["GALOO_API_KEY", "GALOO_LOG", "GALOO_PASSWORD", "GALOO_WEBHOOK_SECRET", "PGPASSWORD"]

OPTION = re.compile(r" +(?:(-\w), )?(--[\w-]+)((?: <[^>]+>)*)")


def section(help_text: str, title: str) -> list[str]:
    """Returns the entries of a section of clap's short help, each with its continuation lines."""
    found = re.search(rf"^{title}:\n((?: .*\n)+)", help_text, re.MULTILINE)
    return re.split(r"\n(?= {2}\S| {6}--)", found[1].rstrip()) if found else []


def possible_values(entry: str) -> list[str]:
    found = re.search(r"\[possible values: ([^]]+)]", entry)
    return found[1].split(", ") if found else []


def unlisted_values(flag: str, entry: str) -> list[str]:
    values = UNLISTED_VALUES.get(flag, [])
    return [] if set(re.findall(r"[\w-]+", entry)).isdisjoint(values) else values


def accepted(binary: Path, prefix: str, candidates: list[str]) -> list[str]:
    """Returns the command lines, each `prefix` plus a candidate, that the binary parses."""
    lines = [prefix + value for value in candidates]
    return [line for line in lines if execute(binary, [*line.split()[1:], "--help"]).returncode == 0]


def with_values(binary: Path, prefix: str, values: list[str]) -> list[str]:
    """Completes a command line with each of its known values, or else with one sample value."""
    for candidates in [values, *([sample] for sample in SAMPLE_VALUES)]:
        if lines := accepted(binary, prefix, candidates):
            return lines
    raise RecordingError(f"{prefix!r} accepts none of the sample values; add one to SAMPLE_VALUES")


def walk(binary: Path, command: str, lines: list[str], variables: list[str]) -> None:
    """Appends the command lines and the variables of a command and of its subcommands."""
    result = execute(binary, [*command.split()[1:], "-h"])
    require(result.returncode == 0, f"{command} -h: {result.stderr}")
    lines.append(command)
    prefix = command
    for entry in section(result.stdout, "Arguments"):
        completed = with_values(binary, f"{prefix} ", possible_values(entry))
        lines += completed
        prefix = completed[0]
    # Options can have headings of their own, such as "TLS and credentials".
    headings = re.findall(r"^(\w.*):\n +-", result.stdout, re.MULTILINE)
    for entry in (entry for heading in headings for entry in section(result.stdout, heading)):
        option = OPTION.match(entry)
        if option is None:
            raise RecordingError(f"cannot parse an option of {command}: {entry!r}")
        short, long, placeholders = option.groups()
        if long in ("--help", "--version") and command != "galoo":
            continue
        for flag in filter(None, [long, short]):
            value_count = placeholders.count("<")
            if value_count == 0:
                lines.append(f"{command} {flag}")
            elif value_count == 1:
                lines += with_values(
                    binary, f"{command} {flag}=", possible_values(entry) or unlisted_values(long, entry)
                )
            else:
                lines += with_values(binary, f"{command} {flag} " + "1 " * (value_count - 1), [])
        variables += [f"{name} {command}" for name in re.findall(r"\[env: (\w+)", entry)]
    for entry in section(result.stdout, "Commands"):
        if (name := entry.split()[0]) != "help":
            walk(binary, f"{command} {name}", lines, variables)


def record(binary: Path, source: Path) -> dict[str, list[str]]:
    """Returns the `cli` and `environment` lists."""
    lines = ["# Each line must parse when --help is appended."]
    variables = ["# A variable and a command that reads it. Variables that no help text lists have no command."]
    walk(binary, "galoo", lines, variables)
    code = product_code(source)
    variables += [name for name in UNLISTED_VARIABLES if f'"{name}"' in code]
    return {"cli": lines, "environment": variables}
