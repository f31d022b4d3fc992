/**
 * Identifies the other end of a mutual TLS connection by its certificate. A certificate names an identity and
 * not an address: `node.quorate` is a node, and `alice.user.quorate` is the user alice.
 */
import type { X509Certificate } from 'node:crypto';
import type { Duplex } from 'node:stream';
import { TLSSocket } from 'node:tls';

type Principal = { readonly kind: 'node' } | { readonly kind: 'user'; readonly name: string };

export type Identity =
  /** A connection can outlive its certificate, so each request checks `expiresAtMs`, if it is set. */
  | (Principal & { readonly expiresAtMs?: number })
  /** The other end presented a certificate that is invalid or names no identity. */
  | { readonly kind: 'rejected'; readonly reason: string };

/** DNS name in the certificates of nodes, unless a cluster has its own (`--tls-name`). */
export const defaultNodeName = 'node.quorate';

/** The suffix of the DNS name in a user certificate. The single label before it is the user name. */
export const userSuffix = '.user.quorate';

const userNamePattern = /\bDNS:([a-z0-9_-]+)\.user\.quorate\b/gi;

/** Match only subject alternative names, exactly: ignore the subject and allow no wildcards. */
const exactHostMatchOptions = { subject: 'never', wildcards: false } as const;

/**
 * Returns the identity of the peer, or undefined without TLS or without a certificate. This costs about 50
 * us, so call it once per connection. It also accepts the socket of an HTTP/2 session.
 */
export function identifyPeer(socket: Duplex, nodeName = defaultNodeName): Identity | undefined {
  if (!(socket instanceof TLSSocket)) return undefined;
  // Check for a certificate first: a resumed TLS session counts as authorized even without one.
  const certificate = socket.getPeerX509Certificate();
  if (certificate === undefined) return undefined;
  if (!socket.authorized)
    return { kind: 'rejected', reason: explainRejection(String(socket.authorizationError)) };
  const principal = parseIdentity(certificate, nodeName);
  if (principal !== undefined)
    return { ...principal, expiresAtMs: Date.parse(certificate.validTo) };
  return {
    kind: 'rejected',
    reason: `it is neither for ${nodeName} nor for one NAME${userSuffix}`,
  };
}

/** Explains an OpenSSL verification error code and names the remedy. */
export function explainRejection(code: string): string {
  switch (code) {
    case 'CERT_HAS_EXPIRED':
      return 'it has expired, or a CA of its chain has: renew it';
    case 'CERT_NOT_YET_VALID':
      return 'it is not valid yet, or a CA of its chain is not: check the clocks';
    case 'INVALID_PURPOSE':
      return 'its key usage does not allow this: a user needs the extended key usage clientAuth, a node serverAuth and clientAuth';
    case 'UNABLE_TO_GET_ISSUER_CERT':
      return "the node's ca.crt has an intermediate CA of its chain, but not the root CA: add the root";
    case 'UNABLE_TO_GET_ISSUER_CERT_LOCALLY':
    case 'UNABLE_TO_VERIFY_LEAF_SIGNATURE':
    case 'SELF_SIGNED_CERT_IN_CHAIN':
    case 'DEPTH_ZERO_SELF_SIGNED_CERT':
    case 'CERT_SIGNATURE_FAILURE':
      return "its chain does not lead to a root CA in the node's ca.crt: add the root there, and intermediate CAs to tls.crt";
    default:
      return `OpenSSL reports ${code}`;
  }
}

/** Returns the node or user that a verified certificate names, or undefined if it names neither. */
export function parseIdentity(
  certificate: X509Certificate,
  nodeName = defaultNodeName,
): Principal | undefined {
  if (certificate.checkHost(nodeName, exactHostMatchOptions) !== undefined) return { kind: 'node' };
  const found = (certificate.subjectAltName ?? '').matchAll(userNamePattern);
  const names = new Set([...found].map(([, name = '']) => name.toLowerCase()));
  const [name, other] = names;
  // Other kinds of alternative names can contain the same text, so let OpenSSL confirm the match.
  const isUser =
    name !== undefined &&
    other === undefined &&
    certificate.checkHost(`${name}${userSuffix}`, exactHostMatchOptions) !== undefined;
  return isUser ? { kind: 'user', name } : undefined;
}
