"""Documents, with their versions."""

from feature_steps import Step

from features.feature import Feature, Steps

VOLATILE = ("version", "created_ms", "updated_ms")


def put(name: str, text: str, expected: object = None, **fields: str) -> Step:
    document = {"kind": "notes", "title": name.title(), "body": {"text": text}, **fields}
    return Step(["http", "operator", f"saga/documents/{name}", document, "", "PUT"], expected, volatile=VOLATILE)


class Documents(Feature):
    def backed_up_writes(self) -> Steps:
        yield put("launch", "Watch retention")
        self.version = self.client.run(["http", "operator", "saga/documents/launch"])["version"]

    def archived_writes(self) -> Steps:
        yield put("economy", "Gems are scarce")

    def unflushed_writes(self) -> Steps:
        yield put("season", "Ends soon")

    def new_writes(self, is_restored: bool) -> Steps:
        yield put("economy", "A second one", {"status": 409, "code": "precondition_failed"})
        yield put("launch", "Watch revenue", version=self.version)

    def reads(self) -> Steps:
        yield Step(["http", "operator", "saga/documents"], volatile=VOLATILE)
        yield Step(["http", "operator", "saga/documents/launch"], volatile=("version", "updated_ms"))
