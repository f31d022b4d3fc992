/** TLS of a client: whom it trusts, and how it shows who it is. */
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { createSecureContext } from 'node:tls';
import { dialPlain, type Dial } from '../../proto/dial.js';
import { Credentials } from '../auth/credentials.js';
import { createTlsDialer } from '../auth/dial.js';
import { defaultNodeName } from '../auth/identity.js';

export interface TlsAccess {
  /**
   * A folder made by `quorate cert user`, or the text of its files. `ca.crt` alone is enough for a user with a token.
   * Absent: connections without TLS.
   */
  readonly tls?: string | TlsFiles;
  /** The nodes' option --tls-name, if they have one. */
  readonly tlsName?: string;
}

export interface TlsFiles {
  readonly ca: string;
  readonly cert?: string;
  readonly key?: string;
}

/** Throws an error that names the file and the remedy. */
export function dialWith({ tls, tlsName = defaultNodeName }: TlsAccess): Dial {
  if (tls === undefined) return dialPlain;
  if (typeof tls !== 'string' || hasOnlyCa(tls)) {
    const files = typeof tls === 'string' ? filesIn(tls) : tls;
    return createTlsDialer({
      credentials: { context: createSecureContext(files) },
      nodeName: tlsName,
    });
  }
  const credentials = new Credentials(tls, Date.now);
  const dial = createTlsDialer({ credentials, nodeName: tlsName });
  return (address) => {
    renew(credentials);
    return dial(address);
  };
}

/** Throws an error that names the file and the remedy. */
export function filesIn(directory: string): TlsFiles {
  return hasOnlyCa(directory)
    ? { ca: readFileSync(join(directory, 'ca.crt'), 'utf8') }
    : new Credentials(directory, Date.now).pem;
}

function hasOnlyCa(directory: string): boolean {
  const [ca, ...own] = ['ca.crt', 'tls.crt', 'tls.key'].map((name) =>
    existsSync(join(directory, name)),
  );
  return ca === true && !own.includes(true);
}

/** A program that runs for long takes a new certificate with its next connection. */
function renew(credentials: Credentials): void {
  try {
    credentials.refresh();
  } catch {
    // Half of the files may be new: the old ones serve until they expire, and then the node says so.
  }
}
