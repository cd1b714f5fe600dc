"""Opens the devices that each release's game clients left, because a game's update must not lose a player's data.

`devices/RELEASE/CLIENT.tar.gz` has the directories `playing` and `opted-out`, and the file `anonymous_id` with the id
of the first. The archives are never changed, so the expectations here must hold for all of them.
"""

import shutil
import tarfile
from pathlib import Path

from game_fixture import Command, GameTest, Json
from game_scenarios import DAY_MS, MINUTE_MS, anonymous_id, clock, login, now_ms, record

DEVICES = Path(__file__).resolve().parent / "devices"
PROPERTIES: Json = {"text": 'a "b" \n é 剣', "level": -7, "ratio": 0.25, "won": True}
# These events need more than one segment.
STEPS = 400
# The parts of a browser's profile that hold a site's data.
SITE_DATA = ["profile/Default/IndexedDB", "profile/Default/Local Storage"]


def game_of(archive: Path) -> str:
    """Returns the game of an archive. A browser stores the queue under the game's name."""
    return f"{archive.name.split('.')[0]}_{archive.parent.name.replace('.', '_')}"


class Releases(GameTest):
    def test_the_devices_of_every_release_open(self) -> None:
        archives = sorted(DEVICES.glob(f"*/{self.client.name}.tar.gz"))
        self.assertTrue(archives, "no release has recorded this client")
        for archive in archives:
            with self.subTest(release=archive.parent.name):
                self.create_game(game_of(archive))
                directory = self.scratch / archive.parent.name
                shutil.unpack_archive(archive, directory)

                self.device = directory / "opted-out"
                self.assertTrue(self.play().results()[0]["is_opted_out"])
                self.device = directory / "playing"
                self.check_playing((directory / "anonymous_id").read_text())

    def check_playing(self, device: str) -> None:
        """Requires the ids, the pending merge, the queued events and the clock offset."""
        self.relay.exchanges.clear()
        started_ms = now_ms()
        run = self.start("drain", ingest_key=None, tokens=[self.token("ann", device, operations_per_second=10 * STEPS)])
        self.assertEqual([anonymous_id(run), run.results()[0]["player_id"]], [device, "ann"])
        run.wait(lambda: {player for player, _ in self.history()} == {"ann"}, "the merge")
        run.kill()

        # A page records a pause when it closes.
        types = ["login", "guest", *["step"] * STEPS, "last", *([] if self.client.has_files else ["pause"]), "login"]
        self.assertCountEqual([name for _, name in self.history()], types)
        self.assertEqual(self.numbers("step"), list(range(STEPS)))
        self.assertLessEqual(PROPERTIES.items(), self.events("guest")[0]["properties"].items())
        sent_ms = int(self.relay.exchanges[0].headers["galoo-sent-at-ms"])
        self.assertTrue(started_ms - MINUTE_MS <= sent_ms - DAY_MS <= now_ms() + MINUTE_MS, sent_ms)
        self.assertEqual(run.lines("error"), [])


class Recording(GameTest):
    """Writes a client's archive. It is not a scenario, and runs only with `--record`."""

    release: str

    def test_record_the_devices(self) -> None:
        archive = DEVICES / self.release / f"{self.client.name}.tar.gz"
        self.assertFalse(archive.exists(), "the devices of a release are never overwritten")
        self.create_game(game_of(archive))
        self.relay.mode = "offline"

        self.device = self.scratch / "opted-out"
        self.play("opt_out", "flush")

        # The events are old enough for any machine's clock. Setting the clock back stores an offset of one day.
        self.device = self.scratch / "playing"
        script: list[Command] = [record("guest", **PROPERTIES), login("ann"), clock(-401 * DAY_MS)]
        script += [record("step", STEPS), "flush"]
        if self.client.has_files:
            script += [record("last"), "flush"]
        else:
            # A closing page leaves its events in `localStorage`, which the browser writes later.
            script += [record("last") | {"op": "record_at_pagehide"}, "close_tab"]
        run = self.start(*script, skew_ms=-400 * DAY_MS)
        (self.scratch / "anonymous_id").write_text(anonymous_id(run))
        run.wait(lambda: b"last" in self.device_bytes("" if self.client.has_files else SITE_DATA[1]), "the last event")
        run.kill()

        parts = [""] if self.client.has_files else SITE_DATA
        names = ["anonymous_id", *(f"{device}/{part}" for device in ("playing", "opted-out") for part in parts)]
        archive.parent.mkdir(parents=True, exist_ok=True)
        with tarfile.open(archive, "w:gz") as output:
            for name in names:
                # LevelDB's `LOG` is a diagnostic file with this machine's paths.
                output.add(self.scratch / name, name, filter=lambda file: None if file.name.endswith("/LOG") else file)
