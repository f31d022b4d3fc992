/**
 * Keeps other web sites from using an operator's browser to reach the dashboard, and decides what
 * the sender of a request may do. A node calls other nodes with its own certificate, so these are
 * the only checks on the way.
 */
import type { IncomingHttpHeaders, IncomingMessage } from 'node:http';
import { isIP } from 'node:net';
import { TLSSocket } from 'node:tls';
import { Caller, type AccessControl, type UserPermissions } from '../auth/access.js';
import { isLoopbackHost, readSocketHost } from '../config/address.js';
import { ApiError } from './api-error.js';
import type { Session } from './protocol.js';

/** These headers go with every response. There is no CORS header among them. */
export const securityHeaders: Readonly<Record<string, string>> = {
  'content-security-policy': [
    "default-src 'none'",
    "script-src 'self'",
    "style-src 'self'",
    "img-src 'self'",
    "connect-src 'self'",
    "form-action 'none'",
    "frame-ancestors 'none'",
    "base-uri 'none'",
    "require-trusted-types-for 'script'",
    "trusted-types 'none'",
  ].join('; '),
  'x-content-type-options': 'nosniff',
  'cache-control': 'no-store',
  'cross-origin-resource-policy': 'same-origin',
  'referrer-policy': 'same-origin',
};

export interface HostNames {
  /** The hosts of this node's own addresses, in lower case. */
  readonly own: readonly string[];
  /** The names in --http-allowed-hosts, in lower case. */
  readonly listed: readonly string[];
}

/**
 * Prevents DNS rebinding: a site that points its own name at this node is same-origin for the
 * browser, but its requests still carry that name in `Host`.
 */
export function checkHost({ host = '' }: IncomingHttpHeaders, { own, listed }: HostNames): void {
  const [, bracketed, plain] = /^(?:\[(.+)\]|([^:]+))(?::\d+)?$/.exec(host.toLowerCase()) ?? [];
  const name = bracketed ?? plain ?? '';
  if (isIP(name) !== 0 || ['localhost', ...own, ...listed].includes(name)) return;
  throw new ApiError(
    'forbidden',
    `the dashboard is not served under the name '${name.slice(0, 256)}': use an IP address, or add ` +
      'the name to --http-allowed-hosts',
  );
}

/**
 * Prevents cross-site request forgery. A page of another origin can send a custom header or a
 * JSON content type only after a CORS preflight, which this server never grants.
 */
export function checkSameOrigin(
  { method, headers }: Pick<IncomingMessage, 'method' | 'headers'>,
  { listed }: HostNames,
): void {
  if (headers['x-quorate-dashboard'] === undefined)
    throw new ApiError('forbidden', 'an API request needs the header X-Quorate-Dashboard');
  // Browsers omit `Origin` from a same-origin GET.
  if (method === 'GET' && headers.origin === undefined) return;
  const [, host, name = ''] = /^https?:\/\/((.+?)(?::\d+)?)$/.exec(headers.origin ?? '') ?? [];
  // A reverse proxy may replace `Host`, so a listed name is accepted as well.
  if (host === undefined || (host !== headers.host?.toLowerCase() && !listed.includes(name)))
    throw new ApiError(
      'forbidden',
      'the header Origin must match Host; behind a reverse proxy, add its name to --http-allowed-hosts',
    );
  if (method === 'POST' && !/^application\/json\s*(;|$)/i.test(headers['content-type'] ?? ''))
    throw new ApiError('forbidden', 'a POST request needs the content type application/json');
}

export interface Viewer extends Pick<Session, 'mode' | 'login'> {
  /** The user's permissions. They are undefined unless `login` is `done`. */
  readonly access: UserPermissions | undefined;
}

/**
 * Identifies the sender. It is called for each request and keeps no session, so a revoked token
 * stops working at once. Throws for an invalid token, but not for a missing one.
 */
export function identifyViewer(
  { headers, socket }: Pick<IncomingMessage, 'headers' | 'socket'>,
  accessControl: AccessControl | undefined,
  configuredMode: Viewer['mode'] | undefined,
): Viewer {
  if (accessControl?.isEnabled !== true) {
    // The HTTP port asks for no certificate, so other machines have no way to log in.
    if (accessControl?.trustsAddress(socket) === false)
      throw new ApiError(
        'forbidden',
        'while access control is off, the dashboard is served only on loopback: run quorate auth enable, ' +
          'or start the node with QUORATE_INSECURE=true',
      );
    // Without permissions, anyone who is served could act, so that needs `--dashboard full`.
    return { mode: configuredMode ?? 'view', login: 'none', access: undefined };
  }
  const mode = configuredMode ?? 'full';
  const isPrivate = socket instanceof TLSSocket || isLoopbackHost(readSocketHost(socket) ?? '');
  if (!isPrivate) return { mode, login: 'insecure', access: undefined };
  // Browsers remember Basic credentials from /metrics, and attach them by themselves.
  const { authorization = '' } = headers;
  if (!/^Bearer /i.test(authorization)) return { mode, login: 'required', access: undefined };
  const access = new Caller(accessControl, () => undefined).access(authorization);
  return { mode, login: 'done', access };
}

export function isAdmitted({ login }: Viewer): boolean {
  return login === 'none' || login === 'done';
}

/** Throws unless the viewer has logged in, if that is needed, and the mode is at least `needed`. */
export function requireMode(viewer: Viewer, needed: Viewer['mode']): void {
  if (viewer.login === 'insecure')
    throw new ApiError(
      'forbidden',
      'tokens need TLS or a loopback address: start the node with --tls',
    );
  if (!isAdmitted(viewer))
    throw new ApiError('unauthenticated', 'log in with a token (quorate auth token add USER)');
  if (needed === 'full' && viewer.mode !== 'full')
    throw new ApiError(
      'forbidden',
      'this dashboard only shows the state of the cluster: for keys and actions, start the node ' +
        'with --dashboard full',
    );
}

export function mayReadKey({ mode, access }: Viewer, key: Uint8Array): boolean {
  return mode === 'full' && (access?.covers('read', key) ?? true);
}

export function describeSession(viewer: Viewer): Session {
  const { mode, login, access } = viewer;
  const isFull = mode === 'full' && isAdmitted(viewer);
  return {
    mode,
    login,
    user: access?.user ?? '',
    mayOperate: isFull && (access?.has('operate') ?? true),
    readablePrefixes: isFull ? (access?.readablePrefixes ?? ['']) : [],
  };
}
