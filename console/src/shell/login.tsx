// The login form.
import { base64Encode } from "@bufbuild/protobuf/wire";
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { access } from "../api/rpc";
import { storeCredentials } from "../api/transport";
import { useAction } from "../state/requests";
import { Field, Form, Segments } from "../ui/controls";
import { Failure, Panel } from "../ui/panel";

export function Login({ done }: { done: () => void }): VNode {
  const [method, setMethod] = useState("User");
  const [user, setUser] = useState("");
  const [password, setPassword] = useState("");
  const [key, setKey] = useState("");
  const { busy, error, run } = useAction();
  const signIn = async (): Promise<void> => {
    const basic = base64Encode(new TextEncoder().encode(`${user}:${password}`));
    const authorization = method === "User" ? `Basic ${basic}` : `Bearer ${encodeURIComponent(key.trim())}`;
    await access.whoAmI({}, { headers: { authorization } });
    storeCredentials(authorization);
    done();
  };
  return (
    <Panel
      title="Sign in"
      actions={<Segments label="Method" options={["User", "API key"]} value={method} set={setMethod} />}
    >
      <Form submit={() => run(signIn)}>
        {method === "User" ? (
          <>
            <Field label="User name" required autocomplete="username" value={user} set={setUser} />
            <Field
              label="Password"
              required
              type="password"
              autocomplete="current-password"
              value={password}
              set={setPassword}
            />
          </>
        ) : (
          <Field label="API key" required type="password" placeholder="gk_…" value={key} set={setKey} />
        )}
        {!isSecureContext && (
          <p class="notice warn">This connection has no TLS, so credentials travel in clear text.</p>
        )}
        <Failure error={error} />
        <button class="primary" disabled={busy}>
          Sign in
        </button>
        <p class="note">
          Create the first user with <code>galoo user set NAME --operator</code>. Other users have no role until an
          operator runs <code>galoo user grant</code>.
        </p>
      </Form>
    </Panel>
  );
}
