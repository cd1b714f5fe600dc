"""Shows that sql_replay.py reports each kind of changed result, and accepts additions.

Usage: test_sql_replay.py GALOO
"""

import sys
import tempfile
import unittest
from pathlib import Path

import sql_replay

UNCHANGED = [
    'abs(-1) => {"int8": ["1"]}',
    'random() => {"float8": null}',
    'ln(0) => {"error": "2201E"}',
    'SELECT 1 AS old, 2 AS added => {"old int8": ["1"]}',
]
CHANGED = [
    'abs(-2) => {"int8": ["-2"]}',
    'abs(-3) => {"int4": ["3"]}',
    """lower('') => {"text": [null]}""",
    'now() => {"timestamp": null}',
    'no_such_function() => {"int8": ["1"]}',
    'ln(-1) => {"error": "22012"}',
    'ln(1) => {"error": "2201E"}',
    'SELECT 1 AS renamed => {"old int8": ["1"]}',
    "SET galoo.rewrite = 'perhaps' => {}",
]


class Replay(unittest.TestCase):
    def test_changes_are_reported_alone_and_in_a_batch(self):
        with tempfile.TemporaryDirectory() as name, sql_replay.new_session(self.binary, Path(name)) as session:
            for line in CHANGED:
                samples = [sql_replay.parse_sample(text) for text in [line, *UNCHANGED]]
                reported = [regression.name for regression in sql_replay.differences(session, samples)]
                self.assertEqual(reported, [samples[0][0]])


if __name__ == "__main__":
    Replay.binary = Path(sys.argv.pop(1)).resolve()
    unittest.main()
