// The entry point: finds out who the user is, and shows the login or the console.
import { render, type VNode } from "preact";
import { useEffect } from "preact/hooks";
import { access, admin, isUnauthenticated } from "./api/rpc";
import { clearCredentials, UNAUTHENTICATED } from "./api/transport";
import { Login } from "./shell/login";
import { Shell, type Session } from "./shell/shell";
import { applyTheme } from "./shell/theme";
import { usePoll } from "./state/requests";
import { Show } from "./ui/panel";

/** Returns null if the user must log in. */
async function loadSession(signal: AbortSignal): Promise<Session | null> {
  try {
    const { principal, grants } = await access.whoAmI({}, { signal });
    const { games } = await admin.listGames({}, { signal });
    return { principal, grants, games: games.map(({ name }) => name).sort() };
  } catch (error) {
    if (!isUnauthenticated(error)) throw error;
    // Repeating an outdated password would get the user's address throttled.
    clearCredentials();
    return null;
  }
}

function App(): VNode {
  const session = usePoll("session", loadSession, { everyMs: 10_000, pauseMsMax: 10_000 });
  const isSignedIn = Boolean(session.data);
  useEffect(() => {
    if (!isSignedIn) return;
    addEventListener(UNAUTHENTICATED, session.refresh, { once: true });
    return () => removeEventListener(UNAUTHENTICATED, session.refresh);
  }, [isSignedIn]);
  if (session.data) return <Shell session={session.data} refresh={session.refresh} />;
  return (
    <main class="entrance">
      <div class="brand">
        <img src="/console/icon.svg" alt="" />
        Galoo
      </div>
      <Show of={session}>{() => <Login done={session.refresh} />}</Show>
    </main>
  );
}

applyTheme();
render(<App />, document.body);
