/** Creates certificate directories for tests, all issued by one CA. */
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createCa, createNodeCertificate, createUserCertificate } from '../../src/auth/issue.js';

type Validity = Readonly<{ days?: number; fromMs?: number }>;

export class Certificates {
  readonly directory = mkdtempSync(join(tmpdir(), 'quorate-certificates-'));

  /** The directory of a default node certificate. */
  anyNode = '';

  static async make(): Promise<Certificates> {
    const made = new Certificates();
    await createCa({ directory: made.directory });
    made.anyNode = await made.node();
    return made;
  }

  /** Issues a node certificate and returns its directory. */
  async node(tlsName = 'node.quorate', hosts: readonly string[] = [], validity: Validity = {}) {
    const directory = mkdtempSync(join(this.directory, 'node-'));
    await createNodeCertificate({ ca: this.directory, directory, tlsName, hosts, ...validity });
    return directory;
  }

  async user(name: string, validity: Validity = {}): Promise<string> {
    const directory = mkdtempSync(join(this.directory, 'user-'));
    await createUserCertificate({ ca: this.directory, directory, name, ...validity });
    return directory;
  }

  remove(): void {
    rmSync(this.directory, { recursive: true });
  }
}

/** Reads a certificate directory into options for `node:tls`. */
export function pemOf(directory: string): Readonly<Record<'ca' | 'cert' | 'key', string>> {
  const read = (name: string): string => readFileSync(join(directory, name), 'utf8');
  return { ca: read('ca.crt'), cert: read('tls.crt'), key: read('tls.key') };
}
