/** What is wrong, and what to do, when a caller and a node do not agree on TLS. */
import { constants } from 'node:http2';

const foreign =
  'the certificate of the node comes from a CA that is not in ca.crt: name the folder for this cluster with --tls';

/** By the codes of Node and OpenSSL. */
const problems: ReadonlyMap<unknown, string> = new Map([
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
  ['SELF_SIGNED_CERT_IN_CHAIN', foreign],
  ['DEPTH_ZERO_SELF_SIGNED_CERT', foreign],
  ['UNABLE_TO_VERIFY_LEAF_SIGNATURE', foreign],
  [
    'UNABLE_TO_GET_ISSUER_CERT',
    "ca.crt has an intermediate CA of the node's certificate, but not the root CA: add the root",
  ],
  ['UNABLE_TO_GET_ISSUER_CERT_LOCALLY', foreign],
  ['CERT_SIGNATURE_FAILURE', foreign],
]);

/** `streamCode`: of HTTP/2. Undefined: the connection failed for another reason. */
export function tlsProblem(cause: Error, streamCode: number | undefined): string | undefined {
  if (streamCode === constants.NGHTTP2_INADEQUATE_SECURITY)
    return 'the node takes only connections with TLS: name the folder of your certificate with --tls';
  const code = 'code' in cause ? cause.code : undefined;
  // Its message names the address and both names.
  return code === 'ERR_TLS_CERT_ALTNAME_INVALID' ? cause.message : problems.get(code);
}
