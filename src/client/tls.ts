/**
 * The client's TLS configuration: the CA that it trusts, and its own certificate for mutual TLS.
 */
import { join } from 'node:path';
import { createSecureContext } from 'node:tls';
import { dialPlain, type Dial } from '../runtime/network/dial.js';
import { Credentials } from '../auth/credentials.js';
import { createTlsDialer } from '../auth/dial.js';
import { defaultNodeName } from '../auth/identity.js';
import { isRetainedOrExists, readRetainedOrFile } from '../runtime/retained-files.js';

export { listCertificateFiles } from '../auth/credentials.js';

export interface ClientTlsOptions {
  /**
   * A directory written by `quorate cert user`, or the PEM text of its files. A user with a token
   * needs only `ca.crt`. Without this option, connections are not encrypted.
   */
  readonly tls?: string | TlsFiles;
  /** The name in the nodes' certificates, if they run with `--tls-name`. */
  readonly tlsName?: string;
}

export interface TlsFiles {
  readonly ca: string;
  readonly cert?: string;
  readonly key?: string;
}

/**
 * Returns the function that opens connections with these TLS options. Throws if a certificate file
 * is missing or invalid.
 */
export function createDial({ tls, tlsName = defaultNodeName }: ClientTlsOptions): Dial {
  if (tls === undefined) return dialPlain;
  if (typeof tls !== 'string' || hasOnlyCa(tls)) {
    const files = typeof tls === 'string' ? readTlsFiles(tls) : tls;
    return createTlsDialer({
      credentials: { context: createSecureContext(files) },
      nodeName: tlsName,
    });
  }
  const credentials = new Credentials(tls, Date.now);
  const dial = createTlsDialer({ credentials, nodeName: tlsName });
  return (address) => {
    reloadCredentials(credentials);
    return dial(address);
  };
}

/** Reads the PEM files of a certificate directory. Throws if a file is missing or invalid. */
export function readTlsFiles(directory: string): TlsFiles {
  return hasOnlyCa(directory)
    ? { ca: readRetainedOrFile(join(directory, 'ca.crt')) }
    : new Credentials(directory, Date.now).pem;
}

function hasOnlyCa(directory: string): boolean {
  const [ca, ...own] = ['ca.crt', 'tls.crt', 'tls.key'].map((name) =>
    isRetainedOrExists(join(directory, name)),
  );
  return ca === true && !own.includes(true);
}

/**
 * Reloads the certificate files, so that a long-running process uses a renewed certificate for its
 * next connection.
 */
function reloadCredentials(credentials: Credentials): void {
  try {
    credentials.refresh();
  } catch {
    // The files may be only partly replaced. The old certificate stays in use until it expires,
    // which the node then reports.
  }
}
