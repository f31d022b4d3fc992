/**
 * Calls the JSON API of the node that served the page. The token is kept in `sessionStorage`, so it
 * lasts as long as the tab, and the browser never attaches it to a request by itself.
 */
import type { ErrorKind, ErrorReply, Routes } from '../../protocol.js';

export type GetPath = keyof Routes extends infer R
  ? R extends `GET ${infer P}`
    ? P
    : never
  : never;
type PostPath = keyof Routes extends infer R ? (R extends `POST ${infer P}` ? P : never) : never;
export type GetReply<P extends GetPath> = Routes[`GET ${P}`]['reply'];

const tokenItem = 'quorate-token';
/** A node waits up to 3 s for each of its peers, so a slower reply means that it is stuck. */
const getTimeoutMs = 8000;
const postTimeoutMs = 30_000;

/** Emits `refresh` after an action, and `login` whenever the token changes. */
export const apiEvents = new EventTarget();

export class ApiError extends Error {
  /** `noReply` means that the node may or may not have received the request. */
  readonly kind: ErrorKind | 'noReply';

  constructor(kind: ApiError['kind'], message: string) {
    super(message);
    this.kind = kind;
  }
}

export const toApiError = (error: unknown): ApiError =>
  error instanceof ApiError ? error : new ApiError('internal', String(error));

async function send(
  url: string,
  token: string | null,
  body?: unknown,
  stop?: AbortSignal,
): Promise<unknown> {
  const timeout = AbortSignal.timeout(body === undefined ? getTimeoutMs : postTimeoutMs);
  let response: Response;
  let reply: unknown;
  try {
    response = await fetch(url, {
      headers: {
        'X-Quorate-Dashboard': '1',
        ...(token !== null && { Authorization: `Bearer ${token}` }),
        ...(body !== undefined && { 'Content-Type': 'application/json' }),
      },
      ...(body !== undefined && { method: 'POST', body: JSON.stringify(body) }),
      signal: stop === undefined ? timeout : AbortSignal.any([stop, timeout]),
    });
    reply = await response.json();
    stop?.throwIfAborted();
  } catch {
    throw new ApiError('noReply', 'The node that serves this page does not answer.');
  }
  if (response.ok) return reply;
  const error = (reply as Partial<ErrorReply> | null)?.error;
  if (error?.kind === undefined)
    throw new ApiError('noReply', `A proxy answered with status ${response.status}.`);
  throw new ApiError(error.kind, error.message);
}

/** Sends a request with the current token, and logs out if the node rejects that token. */
async function sendAsUser(url: string, body?: unknown, stop?: AbortSignal): Promise<unknown> {
  const token = sessionStorage.getItem(tokenItem);
  try {
    return await send(url, token, body, stop);
  } catch (error) {
    const isCurrent = token === sessionStorage.getItem(tokenItem);
    if (isCurrent && toApiError(error).kind === 'unauthenticated')
      logOut(token === null ? '' : 'Your token has expired or was revoked.');
    throw error;
  }
}

export const get = <P extends GetPath>(path: P, query = ''): Promise<GetReply<P>> =>
  sendAsUser(path + query) as Promise<GetReply<P>>;

export const post = <P extends PostPath>(
  path: P,
  request: Routes[`POST ${P}`]['request'],
  stop?: AbortSignal,
): Promise<Routes[`POST ${P}`]['reply']> =>
  sendAsUser(path, request, stop) as Promise<Routes[`POST ${P}`]['reply']>;

/** Stores the token if the node accepts it, and rejects otherwise. */
export async function logIn(token: string): Promise<void> {
  if (!/^[!-~]+$/.test(token))
    throw new ApiError('invalid', 'Enter a token. It begins with `qt-` and has no spaces.');
  await send('api/session', token);
  sessionStorage.setItem(tokenItem, token);
  apiEvents.dispatchEvent(new CustomEvent('login', { detail: '' }));
}

/** Forgets the token. The login form shows the reason, unless it is ''. */
export function logOut(reason: string): void {
  sessionStorage.removeItem(tokenItem);
  apiEvents.dispatchEvent(new CustomEvent('login', { detail: reason }));
}
