/**
 * Turns TLS handshake failures between a client and a node into messages that state the cause and
 * the remedy.
 */
import { constants } from 'node:http2';

const unknownCaMessage =
  'the certificate of the node comes from a CA that is not in ca.crt: name the directory for this cluster with --tls (client library: the option tls)';

/** The messages, indexed by Node.js and OpenSSL error code. */
const messagesByCode: ReadonlyMap<unknown, string> = new Map([
  [
    'ERR_SSL_WRONG_VERSION_NUMBER',
    'the node takes no TLS: leave out --tls and QUORATE_TLS, or start the node with --tls',
  ],
  [
    'CERT_HAS_EXPIRED',
    'the certificate of the node has expired: make a new one with `quorate cert node DIR --force`, or renew the CA if that has expired',
  ],
  ['CERT_NOT_YET_VALID', 'the certificate of the node is not valid yet: check the clocks'],
  [
    'INVALID_PURPOSE',
    'the node has the certificate of a user: make one for it with `quorate cert node DIR`',
  ],
  ['SELF_SIGNED_CERT_IN_CHAIN', unknownCaMessage],
  ['DEPTH_ZERO_SELF_SIGNED_CERT', unknownCaMessage],
  ['UNABLE_TO_VERIFY_LEAF_SIGNATURE', unknownCaMessage],
  [
    'UNABLE_TO_GET_ISSUER_CERT',
    "ca.crt has an intermediate CA of the node's certificate, but not the root CA: add the root",
  ],
  ['UNABLE_TO_GET_ISSUER_CERT_LOCALLY', unknownCaMessage],
  ['CERT_SIGNATURE_FAILURE', unknownCaMessage],
]);

/**
 * Explains a TLS failure, given the error and the HTTP/2 stream error code. Returns undefined if
 * the failure is unrelated to TLS.
 */
export function explainTlsFailure(
  cause: Error,
  streamCode: number | undefined,
): string | undefined {
  if (streamCode === constants.NGHTTP2_INADEQUATE_SECURITY)
    return 'the node takes only connections with TLS: name the directory of your certificate with --tls (client library: the option tls)';
  const code = 'code' in cause ? cause.code : undefined;
  // This error's own message already names the address, the expected name and the actual name.
  return code === 'ERR_TLS_CERT_ALTNAME_INVALID' ? cause.message : messagesByCode.get(code);
}
