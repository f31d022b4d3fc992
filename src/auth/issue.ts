/**
 * Makes the certificates of a cluster. One names who its holder is, never an address: callers check that name at
 * each address they know. Only `quorate cert`, `quorate dev` and tests load this file and its packages.
 */
import 'reflect-metadata';
import * as x509 from '@peculiar/x509';
import { createPrivateKey, KeyObject, randomBytes, webcrypto, X509Certificate } from 'node:crypto';
import { existsSync, readFileSync } from 'node:fs';
import { isIP } from 'node:net';
import { join } from 'node:path';
import { makeDirectoryDurably, writeFileDurably } from '../config/durable-file.js';
import { normalizePem } from './chain.js';

const algorithm = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' } as const;
const dayMs = 86_400_000;
/** A certificate begins so long ago: machines whose clocks are a little behind accept it at once. */
const earlierMs = 3_600_000;

const { KeyUsageFlags: usage, ExtendedKeyUsage: purpose } = x509;

/** Where files go, and how long the certificate is valid. */
export interface Issued {
  readonly directory: string;
  /** Replaces files that exist. */
  readonly force?: boolean;
  readonly days?: number;
  /** Begin of the validity, in milliseconds since 1970; now if absent. */
  readonly fromMs?: number;
}

export interface IssuedNode extends Issued {
  /** Folder of the CA. */
  readonly ca: string;
  /** DNS name by which nodes know each other. */
  readonly tlsName?: string;
  /** Addresses, for clients that check these: DNS names and IP addresses. */
  readonly hosts?: readonly string[];
}

export interface IssuedUser extends Issued {
  readonly ca: string;
  readonly name: string;
}

/** Writes `ca.crt` and `ca.key`. Valid for ten years if nothing else is said: each node must learn of a new one. */
export async function createCa({ days = 3650, ...issued }: Issued): Promise<void> {
  checkAbsent(issued, ['ca.crt', 'ca.key']);
  const keys = await webcrypto.subtle.generateKey(algorithm, true, ['sign', 'verify']);
  const certificate = await x509.X509CertificateGenerator.createSelfSigned({
    // Two CAs of one name would be confused while a cluster changes from one to the other.
    name: `CN=Quorate CA ${randomBytes(4).toString('hex')}`,
    keys,
    signingAlgorithm: algorithm,
    ...validity({ days, ...issued }),
    extensions: [
      new x509.BasicConstraintsExtension(true, 0, true),
      new x509.KeyUsagesExtension(usage.keyCertSign | usage.cRLSign, true),
      await x509.SubjectKeyIdentifierExtension.create(keys.publicKey),
    ],
  });
  write(issued.directory, { 'ca.key': privateKey(keys), 'ca.crt': pemOf(certificate) });
}

/** Writes the folder of a node: `ca.crt`, `tls.crt` and `tls.key`. */
export function createNode({
  tlsName = 'node.quorate',
  hosts = [],
  ...issued
}: IssuedNode): Promise<void> {
  const purposes = [purpose.serverAuth, purpose.clientAuth];
  return issue(issued, { subject: 'node', names: [tlsName, ...hosts], purposes });
}

/** Writes the folder of a user: `ca.crt`, `tls.crt` and `tls.key`. */
export function createUser({ name, ...issued }: IssuedUser): Promise<void> {
  const names = [`${name}.user.quorate`];
  return issue(issued, { subject: name, names, purposes: [purpose.clientAuth] });
}

interface Holder {
  /** For people; programs read `names`. */
  readonly subject: string;
  readonly names: readonly string[];
  readonly purposes: x509.ExtendedKeyUsageType[];
}

async function issue(
  { ca, days = 365, ...issued }: Issued & { readonly ca: string },
  { subject, names, purposes }: Holder,
): Promise<void> {
  checkAbsent(issued, ['ca.crt', 'tls.crt', 'tls.key']);
  const issuer = await readCa(ca);
  const { notBefore, notAfter } = validity({ days, ...issued });
  if (notBefore >= issuer.certificate.notAfter)
    throw new Error(`the CA in ${ca} has expired: make a new one`);
  const keys = await webcrypto.subtle.generateKey(algorithm, true, ['sign', 'verify']);
  const certificate = await x509.X509CertificateGenerator.create({
    subject: [{ CN: [subject] }],
    issuer: issuer.certificate.subjectName,
    publicKey: keys.publicKey,
    signingKey: issuer.key,
    signingAlgorithm: algorithm,
    notBefore,
    // Without its CA it is worth nothing.
    notAfter: notAfter < issuer.certificate.notAfter ? notAfter : issuer.certificate.notAfter,
    extensions: [
      new x509.BasicConstraintsExtension(false, undefined, true),
      new x509.KeyUsagesExtension(usage.digitalSignature, true),
      new x509.ExtendedKeyUsageExtension(purposes),
      new x509.SubjectAlternativeNameExtension(
        names.map((value) => ({ type: isIP(value) === 0 ? 'dns' : 'ip', value })),
      ),
      await x509.AuthorityKeyIdentifierExtension.create(issuer.certificate.publicKey),
    ],
  });
  write(issued.directory, {
    'tls.key': privateKey(keys),
    'tls.crt': pemOf(certificate),
    'ca.crt': issuer.trusted,
  });
}

/** `trusted`: all of `ca.crt`. The first certificate there is the CA's own, others may follow it. */
interface Ca {
  readonly certificate: x509.X509Certificate;
  readonly key: webcrypto.CryptoKey;
  readonly trusted: string;
}

async function readCa(directory: string): Promise<Ca> {
  for (const name of ['ca.crt', 'ca.key'])
    if (!existsSync(join(directory, name)))
      throw new Error(
        `${join(directory, name)} is missing: name the folder of the CA with --ca, or make one with ` +
          '`quorate cert ca`',
      );
  const trusted = normalizePem(readFileSync(join(directory, 'ca.crt'), 'utf8'));
  const certificate = new X509Certificate(trusted);
  const key = createPrivateKey(readFileSync(join(directory, 'ca.key')));
  if (!certificate.checkPrivateKey(key))
    throw new Error(
      `${join(directory, 'ca.key')} is not the key of the first certificate in ca.crt: restore both files`,
    );
  const encoded = key.export({ type: 'pkcs8', format: 'der' });
  return {
    certificate: new x509.X509Certificate(certificate.raw),
    key: await webcrypto.subtle.importKey('pkcs8', encoded, algorithm, false, ['sign']),
    trusted,
  };
}

function validity({ fromMs = Date.now() - earlierMs, days = 0 }: Partial<Issued>): {
  readonly notBefore: Date;
  readonly notAfter: Date;
} {
  return { notBefore: new Date(fromMs), notAfter: new Date(fromMs + days * dayMs) };
}

function checkAbsent(
  { directory, force = false }: Pick<Issued, 'directory' | 'force'>,
  names: readonly string[],
): void {
  const found = names.map((name) => join(directory, name)).find((path) => existsSync(path));
  if (found !== undefined && !force)
    throw new Error(`${found} exists: name another folder, or replace it with --force`);
}

/** The key comes first: a node that reads the folder meanwhile refuses a pair that does not match. */
function write(directory: string, files: Readonly<Record<string, string>>): void {
  makeDirectoryDurably(directory);
  for (const [name, text] of Object.entries(files))
    writeFileDurably(join(directory, name), text, name.endsWith('.key') ? 0o600 : 0o644);
}

function privateKey({ privateKey: key }: webcrypto.CryptoKeyPair): string {
  return KeyObject.from(key).export({ type: 'pkcs8', format: 'pem' }).toString();
}

function pemOf(certificate: x509.X509Certificate): string {
  return `${certificate.toString('pem')}\n`;
}
