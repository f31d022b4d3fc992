/**
 * Opens TLS connections to nodes. The server's certificate is checked against the DNS name that all nodes
 * share, and not against its address.
 */
import { X509Certificate } from 'node:crypto';
import type { Socket } from 'node:net';
import { connect, TLSSocket, type SecureContext } from 'node:tls';
import { dialPlain, type Dial, type DialAddress } from '../runtime/network/dial.js';
import { lookupNode } from '../runtime/network/lookup.js';
import { defaultNodeName, parseIdentity } from './identity.js';

/** With `prefer`, a connection falls back to plaintext if the other end does not speak TLS. */
export type TlsMode = 'prefer' | 'require';

export interface TlsDialOptions {
  /** The credentials are read for each connection, so that certificates can be rotated. */
  readonly credentials: { readonly context: SecureContext };
  readonly nodeName?: string;
  readonly mode?: TlsMode;
}

/** How long an address that rejected TLS is dialled in plaintext. The caller is expected to retry at once. */
const plaintextFallbackMs = 5000;

export function createTlsDialer({ mode = 'require', ...options }: TlsDialOptions): Dial {
  const dial: Dial = (address) => dialTls(address, options);
  return mode === 'require' ? dial : withPlaintextFallback(dial);
}

/** Calls `listener` once the socket is connected and, with TLS, the server is verified as a node. */
export function onceConnected(socket: Socket, listener: () => void): void {
  socket.once(socket instanceof TLSSocket ? 'secureConnect' : 'connect', listener);
}

function dialTls(
  { host, port }: DialAddress,
  { credentials, nodeName = defaultNodeName }: Omit<TlsDialOptions, 'mode'>,
): TLSSocket {
  const socket = connect({
    host,
    port,
    lookup: lookupNode,
    servername: nodeName,
    secureContext: credentials.context,
    ALPNProtocols: ['h2'],
    checkServerIdentity: (_, { raw }) => {
      const certificate = new X509Certificate(raw);
      if (parseIdentity(certificate, nodeName)?.kind === 'node') return undefined;
      const names = certificate.subjectAltName ?? 'no name';
      const error = new Error(
        `its certificate is for ${names}, and not for ${nodeName}: give it a node certificate, or name the cluster ` +
          'with --tls-name',
      );
      return Object.assign(error, { code: 'ERR_TLS_CERT_ALTNAME_INVALID' });
    },
  });
  return socket.setNoDelay(true);
}

/** Wraps a TLS dialler so that, after an address rejects TLS, the next connection to it uses plaintext. */
function withPlaintextFallback(dial: Dial): Dial {
  const plaintextAddresses = new Set<string>();
  return (address) => {
    const key = `${address.host}:${address.port}`;
    if (plaintextAddresses.has(key)) {
      // Try TLS again after this connection, because the other end may have been restarted with TLS.
      return dialPlain(address).once('close', () => plaintextAddresses.delete(key));
    }
    const socket = dial(address);
    onTlsRejected(socket, () => {
      plaintextAddresses.add(key);
      setTimeout(() => plaintextAddresses.delete(key), plaintextFallbackMs).unref();
    });
    return socket;
  };
}

/** Calls `listener` if the other end accepts the connection but fails it before presenting a certificate. */
function onTlsRejected(socket: Socket, listener: () => void): void {
  let isHandshaking = false;
  socket.once('connect', () => (isHandshaking = true));
  socket.once('secureConnect', () => (isHandshaking = false));
  socket.once('error', (error: NodeJS.ErrnoException) => {
    const hasCertificateError = socket instanceof TLSSocket && Boolean(socket.authorizationError);
    // An error without a code is a local one, such as a timeout.
    if (isHandshaking && !hasCertificateError && error.code !== undefined) listener();
  });
}
