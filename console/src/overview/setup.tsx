// The first steps with a new game: sending an event, and creating the game metrics.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { gameUrl, sql } from "../api/game";
import { admin } from "../api/rpc";
import { hasCredentials } from "../api/transport";
import { useDialogs } from "../manage/actions";
import { usePoll } from "../state/requests";
import { Field } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { Panel } from "../ui/panel";
import { literal } from "../values/sql";

/** `game` names an existing game, so it has no characters that are special in a shell. */
export function FirstEvent({ game }: { game: string }): VNode {
  const command = [
    `curl '${location.origin}${gameUrl(game, "events")}'`,
    location.protocol === "https:" && "--cacert certs/ca.crt",
    hasCredentials() && '-H "Authorization: Bearer $KEY"',
    "-H 'Content-Type: application/json'",
    `-d '{"player_id":"ann","event_type":"login","properties":{"platform":"web","build":"1.0.0"}}'`,
  ];
  return (
    <Panel title="Send the first event" note="This game has no events. The page updates when one arrives.">
      <pre>{command.filter(Boolean).join(" \\\n  ")}</pre>
      {hasCredentials() && (
        <p>
          An operator creates the key with <code>galoo key create {game} --scope ingest</code>.
        </p>
      )}
      <p>Or import a file of events:</p>
      <pre>galoo import --game {game} events.ndjson</pre>
    </Panel>
  );
}

/** Game clients send these dimensions. */
const INITIAL_OPTIONS: Record<string, string> = { platform: "platform", build: "build" };

interface Props {
  game: string;
  isOffered: boolean;
  done: () => void;
}

function MetricsDialog({ game, close }: { game: string; close: () => void }): VNode {
  const [options, setOptions] = useState(INITIAL_OPTIONS);
  const known = usePoll(game, (signal) => admin.listProperties({ game }, { signal }), { everyMs: 60_000 });
  const given = Object.entries(options).flatMap(([name, value]) =>
    value.trim() ? `${name} = ${literal(value.trim())}` : [],
  );
  const statement = `CREATE GAME METRICS${given.length ? ` WITH (${given.join(", ")})` : ""}`;
  const field = (name: string, label: string, placeholder?: string): VNode => (
    <Field
      label={label}
      placeholder={placeholder}
      list={placeholder ? undefined : "properties"}
      value={options[name] ?? ""}
      set={(value) => setOptions({ ...options, [name]: value })}
    />
  );
  return (
    <Dialog title="Create game metrics" verb="Create" close={close} confirm={() => sql(game, statement)}>
      <p>
        All fields are optional. The metrics include the events that are already stored. Game clients send the platform
        and the build.
      </p>
      <div class="pairs">
        {field("price", "Price property")}
        {field("item", "Item property")}
        {field("level", "Level property")}
        {field("score", "Score property")}
        {field("purchase", "Purchase event types", "purchase")}
        {field("funnel", "Funnel event types, in order", "For example: login, purchase")}
        {field("time_zone", "Time zone", "UTC")}
        {field("currency", "Currency of the price", "For example: USD")}
        {field("country", "Country property")}
        {field("platform", "Platform property")}
        {field("build", "Build property")}
        {field("campaign", "Campaign property")}
      </div>
      <datalist id="properties">
        {known.data?.properties.map(({ name }) => (
          <option value={name} />
        ))}
      </datalist>
      <pre>{statement}</pre>
    </Dialog>
  );
}

/** The dialog outlasts the offer, because it may have warnings to show once the metrics exist. */
export function CreateMetrics({ game, isOffered, done }: Props): VNode {
  const { opener, current } = useDialogs(done);
  return (
    <>
      {isOffered && (
        <div class="notice row">
          <span class="grow">Game metrics add active players, retention, sessions, revenue, a funnel and levels.</span>
          {opener(
            "Create game metrics",
            (close) => (
              <MetricsDialog game={game} close={close} />
            ),
            "primary",
          )}
        </div>
      )}
      {current}
    </>
  );
}
