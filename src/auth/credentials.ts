/**
 * The folder with a program's certificate, `tls.crt` with `tls.key`, and the CAs that it trusts, `ca.crt`.
 * Read again while the program runs: a new certificate, or a further CA, needs no restart.
 */
import { createPrivateKey, X509Certificate } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { createSecureContext, type SecureContext } from 'node:tls';
import { messageOf } from '../errors.js';
import type { Cancel, Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import { findFirstToExpire, normalizePem, splitPem, type Expiry } from './chain.js';
import { findHandshakeProblem } from './self-handshake.js';
import { identityIn } from './identity.js';

/** Text of the three files, by the names that `node:tls` has for them. */
export interface Pem {
  readonly ca: string;
  readonly cert: string;
  readonly key: string;
}

const files = { ca: 'ca.crt', cert: 'tls.crt', key: 'tls.key' } as const;
const remedy =
  'make the folder with `quorate cert node` or `quorate cert user`, or name another one with --tls';
const lookEveryMs = 10_000;

/** The message names the file and the remedy. */
export class CertificateError extends Error {
  override readonly name = 'CertificateError';
}

export class Credentials {
  /** For new connections; those that are open go on with what they began with. */
  context: SecureContext;
  pem: Pem;
  /** The expiry of the certificate, or of a CA of its chain if that is earlier. */
  expiry: Expiry;
  /** Called with each new pair of certificate and key, and each new list of CAs. */
  readonly onChange: (() => void)[] = [];
  readonly directory: string;
  readonly wallMs: () => number;
  readonly nodeName: string | undefined;
  /** Why other nodes would refuse the files in use, as `verify` has found. */
  problem: string | undefined;

  /** `nodeName`: the certificate must be that of a node. Throws an error that names the file and the remedy. */
  constructor(directory: string, wallMs: () => number, nodeName?: string) {
    this.directory = directory;
    this.wallMs = wallMs;
    this.nodeName = nodeName;
    this.pem = readPem(directory);
    this.expiry = check(this.pem, this);
    this.context = createSecureContext(this.pem);
  }

  /** When the chain expires, in milliseconds since 1970. */
  get endsMs(): number {
    return this.expiry.atMs;
  }

  /** For a node: tries the files in a handshake with itself, and sets `problem`. */
  async verify(): Promise<void> {
    this.problem = await this.findProblem(this.pem);
  }

  /** For a client: takes what has changed. Throws like the constructor, and then keeps what it has. */
  refresh(): void {
    const pem = this.readChanged();
    if (pem !== undefined) this.use(pem, check(pem, this));
  }

  /** For a node: as `refresh`, but also rejects files that fail in a handshake with itself. Returns whether it took new ones. */
  async reload(): Promise<boolean> {
    const pem = this.readChanged();
    if (pem === undefined) return false;
    const expiry = check(pem, this);
    const problem = await this.findProblem(pem);
    // A single node may run with a problem, and must be able to renew its certificate with the same one.
    if (problem !== undefined && problem !== this.problem) throw new CertificateError(problem);
    this.problem = problem;
    this.use(pem, expiry);
    return true;
  }

  private readChanged(): Pem | undefined {
    const pem = readPem(this.directory);
    return Object.values(pem).join() === Object.values(this.pem).join() ? undefined : pem;
  }

  private async findProblem(pem: Pem): Promise<string | undefined> {
    const problem = await findHandshakeProblem(pem);
    return problem && `${join(this.directory, files.cert)} ${problem}`;
  }

  private use(pem: Pem, expiry: Expiry): void {
    this.context = createSecureContext(pem);
    this.pem = pem;
    this.expiry = expiry;
    for (const tell of this.onChange) tell();
  }

  /** Looks at the files again and again; logs each problem once. */
  follow(clock: Clock, log: Log): Cancel {
    let known = '';
    return clock.every(lookEveryMs, () => {
      this.reload().then(
        (isNew) => {
          known = '';
          if (isNew) log('info', { until: dateOf(this.endsMs) }, 'new certificate in use');
        },
        (error: unknown) => {
          const problem = messageOf(error);
          if (problem !== known)
            log('error', { problem }, 'cannot use the new certificate: the old one stays in use');
          known = problem;
        },
      );
    });
  }
}

function readPem(directory: string): Pem {
  const read = (name: string): string => {
    const path = join(directory, name);
    try {
      return readFileSync(path, 'utf8');
    } catch (cause) {
      throw new CertificateError(`cannot read ${path} (${messageOf(cause)}): ${remedy}`, { cause });
    }
  };
  return {
    ca: normalizePem(read(files.ca)),
    cert: normalizePem(read(files.cert)),
    key: read(files.key),
  };
}

/** Returns when the chain expires. Throws for the mistakes that show without a handshake. */
function check(
  { ca, cert, key }: Pem,
  { directory, wallMs, nodeName }: Pick<Credentials, 'directory' | 'wallMs' | 'nodeName'>,
): Expiry {
  const nowMs = wallMs();
  const path = (name: keyof typeof files): string => join(directory, files[name]);
  const trusted = certificatesIn(ca, path('ca'));
  const [own, ...chain] = certificatesIn(cert, path('cert'));
  const isPair = parsed(path('key'), () => own.checkPrivateKey(createPrivateKey(key)));
  if (!isPair)
    throw new CertificateError(
      `${path('key')} is not the key of ${path('cert')}: copy both files together`,
    );
  if (![...trusted, ...chain].some((issuer) => own.checkIssued(issuer)))
    throw new CertificateError(
      `${path('cert')} was not issued by a CA in ${path('ca')}: add that CA's certificate to this file`,
    );
  if (nodeName !== undefined && identityIn(own, nodeName)?.kind !== 'node')
    throw new CertificateError(
      `${path('cert')} is for ${own.subjectAltName ?? 'no name'}, and not for ${nodeName}: make the folder with ` +
        '`quorate cert node`, or name the cluster with --tls-name',
    );
  const [fromMs, endsMs] = [Date.parse(own.validFrom), Date.parse(own.validTo)];
  if (endsMs <= nowMs)
    throw new CertificateError(`${path('cert')} expired on ${dateOf(endsMs)}: ${remedy}`);
  if (fromMs > nowMs)
    throw new CertificateError(
      `${path('cert')} is valid from ${new Date(fromMs).toISOString()} on: check this machine's clock`,
    );
  return findFirstToExpire(own, chain, trusted);
}

/** At least one. */
function certificatesIn(text: string, path: string): [X509Certificate, ...X509Certificate[]] {
  const [first, ...rest] = splitPem(text).map((block) =>
    parsed(path, () => new X509Certificate(block)),
  );
  if (first === undefined)
    throw new CertificateError(`${path} contains no whole certificate: ${remedy}`);
  return [first, ...rest];
}

function parsed<T>(path: string, parse: () => T): T {
  try {
    return parse();
  } catch (cause) {
    throw new CertificateError(`${path} is damaged (${messageOf(cause)}): ${remedy}`, { cause });
  }
}

function dateOf(ms: number): string {
  return new Date(ms).toISOString().slice(0, 10);
}
