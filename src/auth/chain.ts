/** Parses PEM bundles and follows a certificate chain up to its root CA. */
import type { X509Certificate } from 'node:crypto';

const pemCertificatePattern =
  /-----BEGIN ((?:TRUSTED |X509 )?CERTIFICATE)-----[^-]+-----END \1-----/g;

/** The earliest expiry in a certificate chain. */
export interface ChainExpiry {
  /** The expiry time in Unix milliseconds. */
  readonly atMs: number;
  /** The name of the CA that expires first, or undefined if the leaf certificate does. */
  readonly ca: string | undefined;
}

/** Splits a PEM bundle into its certificates. */
export function splitPem(text: string): readonly string[] {
  return text.match(pemCertificatePattern) ?? [];
}

/**
 * Puts each certificate on lines of its own. `cat` joins a file without a last newline to the next one, and OpenSSL then
 * ignores both certificates without an error.
 */
export function normalizePem(text: string): string {
  return splitPem(text)
    .map((block) => `${block}\n`)
    .join('');
}

/**
 * Follows the chain of `leaf` to its root, and returns the earliest expiry on the way. As in
 * OpenSSL, a trusted issuer takes precedence over one that is sent with the leaf. If a CA was
 * renewed with the same key, its certificate with the later expiry is used.
 */
export function findFirstToExpire(
  leaf: X509Certificate,
  intermediates: readonly X509Certificate[],
  trusted: readonly X509Certificate[],
): ChainExpiry {
  let first: ChainExpiry = { atMs: getExpiryMs(leaf), ca: undefined };
  const seen = new Set<X509Certificate>();
  for (let current = leaf; !current.checkIssued(current) && !seen.has(current);) {
    seen.add(current);
    const issuer = findIssuer(current, trusted) ?? findIssuer(current, intermediates);
    if (issuer === undefined) break;
    if (getExpiryMs(issuer) < first.atMs)
      first = { atMs: getExpiryMs(issuer), ca: issuer.subject.replaceAll('\n', ', ') };
    current = issuer;
  }
  return first;
}

function findIssuer(
  certificate: X509Certificate,
  candidates: readonly X509Certificate[],
): X509Certificate | undefined {
  return candidates
    .filter((each) => certificate.checkIssued(each) && certificate.verify(each.publicKey))
    .sort((one, other) => getExpiryMs(other) - getExpiryMs(one))[0];
}

function getExpiryMs({ validTo }: X509Certificate): number {
  return Date.parse(validTo);
}
