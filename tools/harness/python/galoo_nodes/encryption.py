"""Key files, and a search for data in stored files, for the tests of encrypted backups and cold objects."""

import contextlib
import re
from pathlib import Path

import zstandard

from galoo_nodes import Cluster

OLD_KEY = "0a" * 32
NEW_KEY = "0b" * 32
WRONG_KEY = "0c" * 32
ZSTD_MAGIC = re.compile(re.escape(zstandard.FRAME_HEADER))


def use_keys(cluster: Cluster, *keys: str) -> Path:
    """Sets the lines of the key file for the next start. Without any, the nodes get no key file."""
    path = cluster.scratch / "keys"
    path.write_text("".join(f"{key}\n" for key in keys))
    cluster.flags = ["--encryption-key-file", str(path)] if keys else []
    return path


def reveals(content: bytes, text: str) -> bool:
    """Returns whether `text` is in `content`, or in a Zstandard frame at any offset and depth of it."""
    if text.encode() in content:
        return True
    for frame in ZSTD_MAGIC.finditer(content):
        with contextlib.suppress(zstandard.ZstdError):
            inner = zstandard.ZstdDecompressor().decompressobj().decompress(content[frame.start() :])
            if reveals(inner, text):
                return True
    return False


def flipped(content: bytes) -> bytes:
    """Returns `content` with one bit changed in the middle."""
    middle = len(content) // 2
    return content[:middle] + bytes([content[middle] ^ 1]) + content[middle + 1 :]
