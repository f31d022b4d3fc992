/**
 * Issues the CA, node and user certificates of a cluster. A certificate names an identity and not an address.
 * Only `quorate cert`, `quorate dev` and tests load this file and its dependencies.
 */
import 'reflect-metadata';
import * as x509 from '@peculiar/x509';
import { createPrivateKey, KeyObject, randomBytes, webcrypto, X509Certificate } from 'node:crypto';
import { existsSync, readFileSync } from 'node:fs';
import { isIP } from 'node:net';
import { join } from 'node:path';
import { makeDirectoryDurably, writeFileDurably } from '../config/durable-file.js';
import { normalizePem } from './chain.js';

const ecdsaAlgorithm = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' } as const;
const dayMs = 86_400_000;
/** Certificates are backdated by this much, so that machines with slightly slow clocks accept them. */
const backdateMs = 3_600_000;

const { KeyUsageFlags: usage, ExtendedKeyUsage: purpose } = x509;

/** The output directory and validity period of a new certificate. */
export interface CertificateOptions {
  readonly directory: string;
  /** If set, existing files are overwritten. */
  readonly force?: boolean;
  /** The length of the validity period. */
  readonly days?: number;
  /** The start of the validity period in Unix milliseconds. The default is one hour ago. */
  readonly fromMs?: number;
}

export interface NodeCertificateOptions extends CertificateOptions {
  /** The directory of the CA. */
  readonly ca: string;
  /** The DNS name that identifies the nodes of the cluster. */
  readonly tlsName?: string;
  /** Additional DNS names and IP addresses, for clients that verify the host name. */
  readonly hosts?: readonly string[];
}

export interface UserCertificateOptions extends CertificateOptions {
  /** The directory of the CA. */
  readonly ca: string;
  readonly name: string;
}

/** Writes `ca.crt` and `ca.key`. The default validity is ten years, because a new CA must reach every node. */
export async function createCa({ days = 3650, ...options }: CertificateOptions): Promise<void> {
  assertFilesAbsent(options, ['ca.crt', 'ca.key']);
  const keys = await webcrypto.subtle.generateKey(ecdsaAlgorithm, true, ['sign', 'verify']);
  const certificate = await x509.X509CertificateGenerator.createSelfSigned({
    // A random suffix keeps the old and the new CA distinct during a CA rotation.
    name: `CN=Quorate CA ${randomBytes(4).toString('hex')}`,
    keys,
    signingAlgorithm: ecdsaAlgorithm,
    ...computeValidity({ days, ...options }),
    extensions: [
      new x509.BasicConstraintsExtension(true, 0, true),
      new x509.KeyUsagesExtension(usage.keyCertSign | usage.cRLSign, true),
      await x509.SubjectKeyIdentifierExtension.create(keys.publicKey),
    ],
  });
  writeFiles(options.directory, {
    'ca.key': encodePrivateKey(keys),
    'ca.crt': encodePem(certificate),
  });
}

/** Issues a node certificate and writes `ca.crt`, `tls.crt` and `tls.key`. */
export function createNodeCertificate({
  tlsName = 'node.quorate',
  hosts = [],
  ...options
}: NodeCertificateOptions): Promise<void> {
  const purposes = [purpose.serverAuth, purpose.clientAuth];
  return issueCertificate(options, { subject: 'node', names: [tlsName, ...hosts], purposes });
}

/** Issues a user certificate and writes `ca.crt`, `tls.crt` and `tls.key`. */
export function createUserCertificate({ name, ...options }: UserCertificateOptions): Promise<void> {
  const names = [`${name}.user.quorate`];
  return issueCertificate(options, { subject: name, names, purposes: [purpose.clientAuth] });
}

interface CertificateSubject {
  /** The common name, which is only informational. Identity is read from `names`. */
  readonly subject: string;
  readonly names: readonly string[];
  readonly purposes: x509.ExtendedKeyUsageType[];
}

async function issueCertificate(
  { ca, days = 365, ...options }: CertificateOptions & { readonly ca: string },
  { subject, names, purposes }: CertificateSubject,
): Promise<void> {
  assertFilesAbsent(options, ['ca.crt', 'tls.crt', 'tls.key']);
  const issuer = await readCa(ca);
  const { notBefore, notAfter } = computeValidity({ days, ...options });
  if (notBefore >= issuer.certificate.notAfter)
    throw new Error(`the CA in ${ca} has expired: make a new one`);
  const keys = await webcrypto.subtle.generateKey(ecdsaAlgorithm, true, ['sign', 'verify']);
  const certificate = await x509.X509CertificateGenerator.create({
    subject: [{ CN: [subject] }],
    issuer: issuer.certificate.subjectName,
    publicKey: keys.publicKey,
    signingKey: issuer.key,
    signingAlgorithm: ecdsaAlgorithm,
    notBefore,
    // A certificate must not outlive its CA.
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
  writeFiles(options.directory, {
    'tls.key': encodePrivateKey(keys),
    'tls.crt': encodePem(certificate),
    'ca.crt': issuer.trusted,
  });
}

/** A loaded CA. `trusted` is all of `ca.crt`: the CA's own certificate, possibly followed by others. */
interface Ca {
  readonly certificate: x509.X509Certificate;
  readonly key: webcrypto.CryptoKey;
  readonly trusted: string;
}

async function readCa(directory: string): Promise<Ca> {
  for (const name of ['ca.crt', 'ca.key'])
    if (!existsSync(join(directory, name)))
      throw new Error(
        `${join(directory, name)} is missing: name the directory of the CA with --ca, or make one with ` +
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
    key: await webcrypto.subtle.importKey('pkcs8', encoded, ecdsaAlgorithm, false, ['sign']),
    trusted,
  };
}

function computeValidity({
  fromMs = Date.now() - backdateMs,
  days = 0,
}: Partial<CertificateOptions>): {
  readonly notBefore: Date;
  readonly notAfter: Date;
} {
  return { notBefore: new Date(fromMs), notAfter: new Date(fromMs + days * dayMs) };
}

function assertFilesAbsent(
  { directory, force = false }: Pick<CertificateOptions, 'directory' | 'force'>,
  names: readonly string[],
): void {
  const found = names.map((name) => join(directory, name)).find((path) => existsSync(path));
  if (found !== undefined && !force)
    throw new Error(`${found} exists: name another directory, or replace it with --force`);
}

/** Writes the files in order, key first. A node that reloads meanwhile rejects the mismatched pair. */
function writeFiles(directory: string, files: Readonly<Record<string, string>>): void {
  makeDirectoryDurably(directory);
  for (const [name, text] of Object.entries(files))
    writeFileDurably(join(directory, name), text, name.endsWith('.key') ? 0o600 : 0o644);
}

function encodePrivateKey({ privateKey: key }: webcrypto.CryptoKeyPair): string {
  return KeyObject.from(key).export({ type: 'pkcs8', format: 'pem' }).toString();
}

function encodePem(certificate: x509.X509Certificate): string {
  return `${certificate.toString('pem')}\n`;
}
