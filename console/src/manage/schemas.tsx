// A game's event types, its policy for violations, the violations and the quarantine.
import type { VNode } from "preact";
import { sql } from "../api/game";
import { usePoll } from "../state/requests";
import { Select } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { Empty, Panel, Show } from "../ui/panel";
import { LongText, ResultTable, Table } from "../ui/table";
import { text } from "../values/json";
import { literal } from "../values/sql";
import { DestructiveDialog, useDialogs, useFields, type TabProps } from "./actions";
import { ACTIONS, EventTypeDialog } from "./event-type";
import {
  alterPolicy,
  EVENT_TYPES,
  propertyRule,
  toEventTypes,
  VIOLATIONS_MAX,
  type EventType,
  type Policy,
} from "./statements";

const POLICY = "SELECT on_violation, on_unknown_type, on_bad_time FROM galoo.ingest_settings";
const VIOLATIONS = `SELECT event_type, property, rule, action, events, last_seen FROM galoo.violations
ORDER BY events DESC, event_type, property LIMIT ${VIOLATIONS_MAX}`;
const QUARANTINE = `SELECT ts, player_id, event_type, reason, properties FROM galoo.quarantine
ORDER BY ts DESC LIMIT ${VIOLATIONS_MAX}`;

async function loadSchemas(game: string, signal: AbortSignal): Promise<{ types: EventType[]; policy: Policy }> {
  const [types, settings] = await Promise.all([sql(game, EVENT_TYPES, signal), sql(game, POLICY, signal)]);
  const action = (column: number): string => text(settings.rows[0]?.[column] ?? "default");
  return {
    types: toEventTypes(types.rows),
    policy: { on_violation: action(0), on_unknown_type: action(1), on_bad_time: action(2) },
  };
}

function PolicyDialog({ game, policy, close }: { game: string; policy: Policy; close: () => void }): VNode {
  const [fields, bind] = useFields(policy);
  const save = async (): Promise<unknown> => {
    const statement = alterPolicy(policy, fields);
    return statement && sql(game, statement);
  };
  return (
    <Dialog title="Ingest policy" verb="Save" close={close} confirm={save}>
      <Select label="Default action" options={ACTIONS} {...bind("on_violation")} />
      <div class="pairs">
        <Select label="On an unknown type" options={["default", ...ACTIONS]} {...bind("on_unknown_type")} />
        <Select label="On a time out of bounds" options={["default", ...ACTIONS]} {...bind("on_bad_time")} />
      </div>
      <p class="note">
        With warn, the event is stored and counted as a violation. With quarantine, it waits for 14 days. With reject,
        the client gets an error. With allow, the check is off. Until the default action is changed, new event types and
        bounds on times use quarantine.
      </p>
    </Dialog>
  );
}

function EventTypes({ game, canWrite }: TabProps): VNode {
  const schemas = usePoll(game, (signal) => loadSchemas(game, signal), { everyMs: 10_000 });
  const { opener, current } = useDialogs(schemas.refresh, canWrite);
  const { data } = schemas;
  const actions = (type: EventType): VNode[] => [
    opener("Edit…", (close) => <EventTypeDialog game={game} old={type} close={close} />),
    opener("Drop…", (close) => (
      <DestructiveDialog
        title={`Drop ${type.name}`}
        verb="Drop"
        run={() => sql(game, `DROP EVENT TYPE ${literal(type.name)}`)}
        close={close}
      >
        Stored events stay. While other types are declared, new events of this type count as unknown.
      </DestructiveDialog>
    )),
  ];
  const rules = ({ properties }: EventType): VNode[] =>
    properties.map((property) => (
      <div>
        <code>
          <bdi>{property.name}</bdi> <LongText value={propertyRule(property)} />
        </code>
      </div>
    ));
  return (
    <Panel
      title="Event types"
      note={data && `Default action: ${data.policy.on_violation}. Unknown types: ${data.policy.on_unknown_type}.`}
      actions={
        data && [
          opener("Policy…", (close) => <PolicyDialog game={game} policy={data.policy} close={close} />),
          opener(
            "Declare type…",
            (close) => <EventTypeDialog game={game} isFirst={!data.types.length} close={close} />,
            "primary",
          ),
        ]
      }
    >
      <Show of={schemas}>
        {({ types }) => (
          <Table
            rows={types}
            empty="No event type is declared, so events of any type are accepted."
            columns={[
              ["Type", ({ name }) => <LongText value={name} />],
              ["On violation", ({ onViolation }) => onViolation],
              ["Properties", rules, "wide"],
              ["", actions, "numeric"],
            ]}
          />
        )}
      </Show>
      {current}
    </Panel>
  );
}

function Quarantine({ game, canWrite }: TabProps): VNode {
  const held = usePoll(game, (signal) => sql(game, QUARANTINE, signal), { everyMs: 10_000, expensive: true });
  const { opener, current } = useDialogs(held.refresh, canWrite && Boolean(held.data?.rows.length));
  return (
    <Panel
      title="Quarantine"
      note={`The latest ${VIOLATIONS_MAX} events that the policy has withheld.`}
      actions={[
        opener("Replay…", (close) => (
          <Dialog
            title="Replay the quarantine"
            verb="Replay"
            close={close}
            confirm={() => sql(game, "REPLAY QUARANTINE")}
          >
            <p>Stores all quarantined events that the policy now accepts. The others stay.</p>
          </Dialog>
        )),
        opener("Purge…", (close) => (
          <DestructiveDialog
            title="Purge the quarantine"
            verb="Purge"
            run={() => sql(game, "PURGE QUARANTINE")}
            close={close}
          >
            Deletes all quarantined events of {game}, also those that are not listed. <b>This cannot be undone.</b>
          </DestructiveDialog>
        )),
      ]}
    >
      <Show of={held}>
        {(result) =>
          result.rows.length ? <ResultTable game={game} result={result} /> : <Empty>The quarantine is empty.</Empty>
        }
      </Show>
      {current}
    </Panel>
  );
}

export function Schemas(props: TabProps): VNode {
  const { game } = props;
  const violations = usePoll(game, (signal) => sql(game, VIOLATIONS, signal), { everyMs: 5000 });
  return (
    <>
      <EventTypes {...props} />
      <Panel title="Violations" note={`The ${VIOLATIONS_MAX} most frequent kinds that were seen in the last 14 days.`}>
        <Show of={violations}>
          {(result) =>
            result.rows.length ? <ResultTable game={game} result={result} /> : <Empty>No violations.</Empty>
          }
        </Show>
      </Panel>
      <Quarantine {...props} />
    </>
  );
}
