/**
 * Loads TLS credentials from a directory: the certificate `tls.crt`, its key `tls.key`, and the trusted CAs
 * in `ca.crt`. The files are reloaded while the process runs, so rotating them needs no restart.
 */
import { createPrivateKey, X509Certificate } from 'node:crypto';
import { join } from 'node:path';
import { createSecureContext, type SecureContext } from 'node:tls';
import { messageOf } from '../runtime/errors.js';
import { readRetainedOrFile } from '../runtime/retained-files.js';
import type { Cancel, Clock } from '../runtime/clock.js';
import type { Log } from '../observe/log.js';
import { findFirstToExpire, normalizePem, splitPem, type ChainExpiry } from './chain.js';
import { findHandshakeProblem } from './self-handshake.js';
import { parseIdentity } from './identity.js';

/** The contents of the three PEM files, under the option names of `node:tls`. */
export interface PemFiles {
  readonly ca: string;
  readonly cert: string;
  readonly key: string;
}

const pemFileNames = { ca: 'ca.crt', cert: 'tls.crt', key: 'tls.key' } as const;
const certificateErrorHint =
  'create the directory with `quorate cert node` or `quorate cert user`, or name another one with --tls';
const reloadEveryMs = 10_000;

/** Thrown for unusable certificate files. The message names the file and the remedy. */
export class CertificateError extends Error {
  override readonly name = 'CertificateError';
}

export class Credentials {
  /** The TLS context for new connections. Open connections keep the context that they started with. */
  context: SecureContext;
  pem: PemFiles;
  /** The expiry of the certificate, or of a CA of its chain if that is earlier. */
  expiry: ChainExpiry;
  /** Listeners that are called when a new certificate, key or CA list is in use. */
  readonly onChange: (() => void)[] = [];
  readonly directory: string;
  /** Returns the current time in Unix milliseconds. */
  readonly wallMs: () => number;
  /** The DNS name that a node's certificate must have, or undefined for a client's credentials. */
  readonly nodeName: string | undefined;
  /** The reason why other nodes would reject the current files, as found by `verify`. */
  problem: string | undefined;

  /** Loads the files, or throws CertificateError. With `nodeName`, the certificate must be a node's. */
  constructor(directory: string, wallMs: () => number, nodeName?: string) {
    this.directory = directory;
    this.wallMs = wallMs;
    this.nodeName = nodeName;
    this.pem = readPem(directory);
    this.expiry = validateFiles(this.pem, this);
    this.context = createSecureContext(this.pem);
  }

  /** The time at which the certificate chain expires, in Unix milliseconds. */
  get expiresAtMs(): number {
    return this.expiry.atMs;
  }

  /** Tests a node's files in a TLS handshake with itself, and sets `problem`. */
  async verify(): Promise<void> {
    this.problem = await this.findProblem(this.pem);
  }

  /** Reloads a client's files if they have changed. If they are invalid, throws and keeps the old ones. */
  refresh(): void {
    const pem = this.readFilesIfChanged();
    if (pem !== undefined) this.useCredentials(pem, validateFiles(pem, this));
  }

  /** Like `refresh`, but for a node: it also tests the files in a handshake. Returns true if they changed. */
  async reload(): Promise<boolean> {
    const pem = this.readFilesIfChanged();
    if (pem === undefined) return false;
    const expiry = validateFiles(pem, this);
    const problem = await this.findProblem(pem);
    // Reject the files only for a new problem. A single-node cluster may run with a certificate
    // that peers would reject, and must be able to renew that certificate.
    if (problem !== undefined && problem !== this.problem) throw new CertificateError(problem);
    this.problem = problem;
    this.useCredentials(pem, expiry);
    return true;
  }

  private readFilesIfChanged(): PemFiles | undefined {
    const pem = readPem(this.directory);
    return Object.values(pem).join() === Object.values(this.pem).join() ? undefined : pem;
  }

  private async findProblem(pem: PemFiles): Promise<string | undefined> {
    const problem = await findHandshakeProblem(pem);
    return problem && `${join(this.directory, pemFileNames.cert)} ${problem}`;
  }

  private useCredentials(pem: PemFiles, expiry: ChainExpiry): void {
    this.context = createSecureContext(pem);
    this.pem = pem;
    this.expiry = expiry;
    for (const listener of this.onChange) listener();
  }

  /** Reloads the files periodically, and logs each problem once. */
  watch(clock: Clock, log: Log): Cancel {
    let lastProblem = '';
    return clock.every(reloadEveryMs, () => {
      this.reload().then(
        (isNew) => {
          lastProblem = '';
          if (isNew) log('info', { until: formatDate(this.expiresAtMs) }, 'new certificate in use');
        },
        (error: unknown) => {
          const problem = messageOf(error);
          if (problem !== lastProblem)
            log('error', { problem }, 'cannot use the new certificate: the old one stays in use');
          lastProblem = problem;
        },
      );
    });
  }
}

/** Returns the paths of the three PEM files of a certificate directory. */
export function listCertificateFiles(directory: string): readonly string[] {
  return Object.values(pemFileNames).map((name) => join(directory, name));
}

function readPem(directory: string): PemFiles {
  const read = (name: string): string => {
    const path = join(directory, name);
    try {
      return readRetainedOrFile(path);
    } catch (cause) {
      throw new CertificateError(
        `cannot read ${path} (${messageOf(cause)}): ${certificateErrorHint}`,
        { cause },
      );
    }
  };
  return {
    ca: normalizePem(read(pemFileNames.ca)),
    cert: normalizePem(read(pemFileNames.cert)),
    key: read(pemFileNames.key),
  };
}

/** Checks the files as far as possible without a handshake, and returns when the chain expires. */
function validateFiles(
  { ca, cert, key }: PemFiles,
  { directory, wallMs, nodeName }: Pick<Credentials, 'directory' | 'wallMs' | 'nodeName'>,
): ChainExpiry {
  const nowMs = wallMs();
  const path = (name: keyof typeof pemFileNames): string => join(directory, pemFileNames[name]);
  const trusted = parseCertificates(ca, path('ca'));
  const [own, ...chain] = parseCertificates(cert, path('cert'));
  const isPair = parseOrThrow(path('key'), () => own.checkPrivateKey(createPrivateKey(key)));
  if (!isPair)
    throw new CertificateError(
      `${path('key')} is not the key of ${path('cert')}: copy both files together`,
    );
  if (![...trusted, ...chain].some((issuer) => own.checkIssued(issuer)))
    throw new CertificateError(
      `${path('cert')} was not issued by a CA in ${path('ca')}: add that CA's certificate to this file`,
    );
  if (nodeName !== undefined && parseIdentity(own, nodeName)?.kind !== 'node')
    throw new CertificateError(
      `${path('cert')} is for ${own.subjectAltName ?? 'no name'}, and not for ${nodeName}: create the directory with ` +
        '`quorate cert node`, or name the cluster with --tls-name',
    );
  const [fromMs, endsMs] = [Date.parse(own.validFrom), Date.parse(own.validTo)];
  if (endsMs <= nowMs)
    throw new CertificateError(
      `${path('cert')} expired on ${formatDate(endsMs)}: ${certificateErrorHint}`,
    );
  if (fromMs > nowMs)
    throw new CertificateError(
      `${path('cert')} is valid from ${new Date(fromMs).toISOString()} on: check this machine's clock`,
    );
  return findFirstToExpire(own, chain, trusted);
}

/** Parses the certificates of a PEM bundle. Throws if it has none. */
function parseCertificates(text: string, path: string): [X509Certificate, ...X509Certificate[]] {
  const [first, ...rest] = splitPem(text).map((block) =>
    parseOrThrow(path, () => new X509Certificate(block)),
  );
  if (first === undefined)
    throw new CertificateError(`${path} contains no whole certificate: ${certificateErrorHint}`);
  return [first, ...rest];
}

function parseOrThrow<T>(path: string, parse: () => T): T {
  try {
    return parse();
  } catch (cause) {
    throw new CertificateError(
      `${path} is damaged (${messageOf(cause)}): ${certificateErrorHint}`,
      { cause },
    );
  }
}

function formatDate(ms: number): string {
  return new Date(ms).toISOString().slice(0, 10);
}
