/** Certificates as the CA of a company issues them: a root, intermediate CAs, and leaves with chosen usages and expiry. */
import 'reflect-metadata';
import * as x509 from '@peculiar/x509';
import { KeyObject, webcrypto } from 'node:crypto';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

const algorithm = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' } as const;
export const dayMs = 86_400_000;

export interface Signed {
  readonly certificate: x509.X509Certificate;
  readonly keys: webcrypto.CryptoKeyPair;
}

interface Terms {
  /** The issuer. Without it, the certificate is self-signed. */
  readonly by?: Signed;
  readonly days: number;
  /** The extended key usages of a leaf. Without them, the certificate is a CA. */
  readonly usages?: readonly ('serverAuth' | 'clientAuth')[];
}

/** Issues a certificate. `name` is its subject, and for a leaf also its DNS name. */
export async function sign(name: string, { by, days, usages }: Terms): Promise<Signed> {
  const keys = await webcrypto.subtle.generateKey(algorithm, true, ['sign', 'verify']);
  const certificate = await x509.X509CertificateGenerator.create({
    subject: `CN=${name}`,
    issuer: by?.certificate.subject ?? `CN=${name}`,
    publicKey: keys.publicKey,
    signingKey: (by?.keys ?? keys).privateKey,
    signingAlgorithm: algorithm,
    notBefore: new Date(Date.now() - 10 * dayMs),
    notAfter: new Date(Date.now() + days * dayMs),
    extensions:
      usages === undefined
        ? [new x509.BasicConstraintsExtension(true, undefined, true)]
        : [
            new x509.SubjectAlternativeNameExtension([{ type: 'dns', value: name }]),
            new x509.ExtendedKeyUsageExtension(usages.map((each) => x509.ExtendedKeyUsage[each])),
          ],
  });
  return { certificate, keys };
}

/**
 * Writes a directory for `--tls` and returns it. The PEM blocks have no newline between them, as
 * after a careless `cat`.
 */
export function writeCredentials(
  directory: string,
  chain: readonly [Signed, ...Signed[]],
  trusted: readonly Signed[],
): string {
  const concatenate = (all: readonly Signed[]): string =>
    all.map(({ certificate }) => certificate.toString('pem')).join('');
  const key = KeyObject.from(chain[0].keys.privateKey).export({ type: 'pkcs8', format: 'pem' });
  mkdirSync(directory, { recursive: true });
  writeFileSync(join(directory, 'tls.key'), key);
  writeFileSync(join(directory, 'tls.crt'), concatenate(chain));
  writeFileSync(join(directory, 'ca.crt'), concatenate(trusted));
  return directory;
}
