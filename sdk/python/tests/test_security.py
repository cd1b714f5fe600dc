"""Credentials and denials. The conformance suite covers TLS."""

import galoo
from server import DROP, Case, error

EVENT = galoo.Event("a", "t")


class Security(Case):
    async def test_a_denial_has_its_own_class_and_is_not_retried(self):
        for kind, reply in (
            (galoo.Unauthenticated, error(401, "unauthenticated")),
            (galoo.PermissionDenied, error(403, "permission_denied")),
            (galoo.PermissionDenied, (403, "<html>")),
        ):
            server = self.serve(reply)
            await self.fails(kind, self.connect(server, auth=("ann", "p:é")).append, EVENT)
            self.assertEqual([seen.headers["Authorization"] for seen in server.seen], ["Basic YW5uOnA6w6k="])

    async def test_a_denial_does_not_settle_an_earlier_attempt(self):
        game = self.connect(self.serve(DROP, error(401, "unauthenticated")))
        await self.fails(galoo.OutcomeUnknown, game.append, EVENT)

    async def test_credentials_leave_the_machine_only_with_tls_or_an_opt_in(self):
        # A client sends nothing until its first call.
        for options in ({"api_key": "hush"}, {"auth": ("ann", "hush")}):
            for address in ("http://db.example", "127.0.0.1.example:1", "http://[2001:db8::1]:1"):
                refused = await self.fails(galoo.GalooError, self.connect, "localhost:1", address, **options)
                self.assertNotIn("hush", str(refused))
                self.connect(address, allow_plaintext_credentials=True, **options)
            self.connect("https://db.example", "localhost:1", "127.0.0.2:1", "[::1]:1", **options)

    async def test_conflicting_options_are_refused(self):
        for options in ({"api_key": "k", "auth": ("a", "b")}, {"auth": ("a:b", "c")}, {"ca_file": __file__}):
            await self.fails(galoo.GalooError, self.connect, "https://localhost:1", **options)


class AsyncSecurity(Security):
    is_async = True
