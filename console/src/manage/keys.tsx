// Creates, disables and revokes API keys.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { admin } from "../api/rpc";
import type { ApiKey, CreateApiKeyResponse } from "../generated/admin_pb";
import { ApiKeyScope } from "../generated/meta_pb";
import { usePoll } from "../state/requests";
import type { PageProps } from "../state/route";
import { Field, Select } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { Badge, PageHeader, Panel, Show } from "../ui/panel";
import { LongText, Table } from "../ui/table";
import { secondText } from "../values/time";
import { DestructiveDialog, useDialogs, useFields } from "./actions";

const SCOPES = [
  { name: "ingest", scope: ApiKeyScope.INGEST, hasGame: true, permits: "Only appends events." },
  { name: "viewer", scope: ApiKeyScope.VIEWER, hasGame: true, permits: "Only reads the game." },
  {
    name: "analyst",
    scope: ApiKeyScope.ANALYST,
    hasGame: true,
    permits: "Reads the game, and defines views and rollups.",
  },
  { name: "backend", scope: ApiKeyScope.BACKEND, hasGame: true, permits: "Reads and writes all data of the game." },
  { name: "monitor", scope: ApiKeyScope.MONITOR, hasGame: false, permits: "Reads the cluster's metrics and status." },
  {
    name: "kinesis",
    scope: ApiKeyScope.KINESIS,
    hasGame: false,
    permits: "Signs Kinesis requests for granted topics.",
  },
  { name: "operator", scope: ApiKeyScope.OPERATOR, hasGame: false, permits: "Does everything in the cluster." },
];

interface CreateProps {
  /** Empty for a key of the cluster. */
  game: string;
  done: (created: CreateApiKeyResponse) => void;
  close: () => void;
}

function CreateDialog({ game, done, close }: CreateProps): VNode {
  const offered = SCOPES.filter(({ hasGame }) => hasGame === Boolean(game));
  const [{ name, description, scope }, bind] = useFields({ name: "", description: "", scope: offered[0]?.name ?? "" });
  const chosen = offered.find((each) => each.name === scope);
  return (
    <Dialog
      title={`Create a key of ${game || "the cluster"}`}
      verb="Create"
      close={close}
      confirm={chosen && (() => admin.createApiKey({ game, name, description, scope: chosen.scope }).then(done))}
    >
      <div class="pairs">
        <Field label="Name" {...bind("name")} />
        <Select label="Scope" options={offered.map((each) => each.name)} {...bind("scope")} />
      </div>
      <p class="note">{chosen?.permits}</p>
      <Field label="Description" {...bind("description")} />
    </Dialog>
  );
}

function Keys({ game, title }: { game: string; title: string }): VNode {
  const listed = usePoll(game, (signal) => admin.listApiKeys({ game }, { signal }));
  const { opener, current } = useDialogs(listed.refresh);
  const [created, setCreated] = useState<CreateApiKeyResponse>();
  const actions = ({ id, enabled }: ApiKey): VNode[] => {
    const verb = enabled ? "Disable" : "Enable";
    const toggle = (): Promise<unknown> => admin.enableApiKey({ game, id, enabled: !enabled });
    return [
      opener(`${verb}…`, (close) => (
        <Dialog title={`${verb} key ${id}`} verb={verb} danger={enabled} close={close} confirm={toggle}>
          <p>Every node {enabled ? "rejects" : "accepts"} the key within five seconds.</p>
        </Dialog>
      )),
      opener("Revoke…", (close) => (
        <DestructiveDialog
          title={`Revoke key ${id}`}
          verb="Revoke"
          run={() => admin.revokeApiKey({ game, id })}
          close={close}
        >
          Every node rejects the key within five seconds. <b>This cannot be undone.</b>
        </DestructiveDialog>
      )),
    ];
  };
  return (
    <Panel
      title={title}
      actions={opener(
        "Create key…",
        (close) => (
          <CreateDialog game={game} done={setCreated} close={close} />
        ),
        "primary",
      )}
    >
      {created && (
        <div class="notice good stack" role="status">
          <p>Copy the secret of key {created.key?.id} now. It cannot be shown again.</p>
          <pre class="secret">{created.secret}</pre>
          <button class="link" onClick={() => setCreated(undefined)}>
            Hide the secret
          </button>
        </div>
      )}
      <Show of={listed}>
        {({ keys }) => (
          <Table
            rows={keys}
            empty="No keys."
            columns={[
              ["Id", ({ id }) => <code>{id}</code>],
              ["Name", ({ name }) => <LongText value={name} />],
              ["Scope", ({ scope }) => SCOPES.find((each) => each.scope === scope)?.name ?? "unknown"],
              [
                "State",
                ({ enabled }) => (enabled ? <Badge tone="good">enabled</Badge> : <Badge tone="warn">disabled</Badge>),
              ],
              ["Created (UTC)", ({ createdMs }) => secondText(createdMs)],
              ["Description", ({ description }) => <LongText value={description} />, "wide"],
              ["", actions, "numeric"],
            ]}
          />
        )}
      </Show>
      {current}
    </Panel>
  );
}

export function KeysPage({ game }: PageProps): VNode {
  return (
    <>
      <PageHeader title="API keys" />
      {game && <Keys game={game} title={`Keys of ${game}`} />}
      <Keys game="" title="Keys of the cluster" />
    </>
  );
}
