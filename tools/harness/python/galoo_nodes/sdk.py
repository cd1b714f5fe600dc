"""The Python SDK of this checkout: `from galoo_nodes.sdk import galoo`.

The SDK is not on `PYTHONPATH`, where the tests of its package and of the examples would find it by accident.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[4] / "sdk/python/src"))
import galoo

__all__ = ["galoo"]
