// Sends requests with the user's credentials, which are kept in the tab's session storage.

const STORAGE_KEY = "galoo.authorization";

/** The window event that reports a request rejected for its credentials. */
export const UNAUTHENTICATED = "galoo-unauthenticated";

export class HttpError extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

export const hasCredentials = (): boolean => sessionStorage.getItem(STORAGE_KEY) !== null;
export const storeCredentials = (authorization: string): void => sessionStorage.setItem(STORAGE_KEY, authorization);
export const clearCredentials = (): void => sessionStorage.removeItem(STORAGE_KEY);

async function errorMessage(response: Response): Promise<string> {
  const body = await response.text();
  try {
    const { message, sqlstate } = (JSON.parse(body) as { error: { message: string; sqlstate?: string } }).error;
    return sqlstate ? `${message} (SQLSTATE ${sqlstate})` : message;
  } catch {
    return `HTTP ${response.status}: ${body.slice(0, 500)}`;
  }
}

/** Like `fetch`, but adds the credentials, and throws the server's message unless the status is 2xx. */
export async function send(url: RequestInfo | URL, init: RequestInit = {}): Promise<Response> {
  const headers = new Headers(init.headers);
  const stored = sessionStorage.getItem(STORAGE_KEY);
  if (stored && !headers.has("authorization")) headers.set("authorization", stored);
  // "omit" suppresses the browser's own password dialog.
  const response = await fetch(url, { ...init, headers, credentials: "omit", cache: "no-store" }).catch(
    (cause: unknown) => {
      throw init.signal?.aborted ? cause : new Error(`Cannot reach the node at ${location.host}.`, { cause });
    },
  );
  if (response.ok) return response;
  if (response.status === 401) dispatchEvent(new Event(UNAUTHENTICATED));
  throw new HttpError(response.status, await errorMessage(response));
}
