/**
 * Tries a node's certificate in a TLS handshake with itself, in memory. A node is both server and client to its peers, so OpenSSL
 * judges the chain in both roles exactly as they will: signatures, key usages, path lengths, name constraints and key sizes.
 */
import { Duplex } from 'node:stream';
import { connect, createServer, type SecureContextOptions, type TLSSocket } from 'node:tls';
import { messageOf } from '../errors.js';
import { explainRejection } from './identity.js';

/** Returns what is wrong, as the rest of a sentence about the certificate; undefined if both ends accept it. */
export async function findHandshakeProblem(pem: SecureContextOptions): Promise<string | undefined> {
  const [near, far] = createPipe();
  try {
    const [client, server] = await Promise.all([connectOver(near, pem), acceptOver(far, pem)]);
    return judge(client, 'serverAuth') ?? judge(server, 'clientAuth');
  } catch (error) {
    return `fails in a TLS handshake (${messageOf(error)}): have it issued again`;
  } finally {
    near.destroy();
    far.destroy();
  }
}

/** `usage`: what `verifier` needs of the other end's certificate. */
function judge(verifier: TLSSocket, usage: string): string | undefined {
  if (verifier.authorized) return undefined;
  const code = String(verifier.authorizationError);
  return code === 'INVALID_PURPOSE'
    ? `or a CA of its chain lacks the key usage for ${usage}: have it issued for both serverAuth and clientAuth`
    : `would be refused by other nodes, because ${explainRejection(code)}`;
}

function connectOver(socket: Duplex, pem: SecureContextOptions): Promise<TLSSocket> {
  return new Promise((resolve, reject) => {
    // The caller has checked the name.
    const terms = { rejectUnauthorized: false, checkServerIdentity: () => undefined };
    const client: TLSSocket = connect({ ...pem, ...terms, socket }, () => {
      resolve(client);
    }).on('error', reject);
  });
}

function acceptOver(socket: Duplex, pem: SecureContextOptions): Promise<TLSSocket> {
  return new Promise((resolve, reject) => {
    createServer({ ...pem, requestCert: true, rejectUnauthorized: false }, (accepted) => {
      resolve(accepted.on('error', reject));
    })
      .on('tlsClientError', reject)
      .emit('connection', socket);
  });
}

/** Returns two streams: what is written to one is read from the other. */
function createPipe(): [Duplex, Duplex] {
  const createEnd = (other: () => Duplex): Duplex =>
    new Duplex({
      read: () => undefined,
      write: (bytes: Buffer, _, done) => {
        // OpenSSL must have returned from this write before it gets the answer.
        queueMicrotask(() => {
          other().push(bytes);
          done();
        });
      },
    });
  const near: Duplex = createEnd(() => far);
  const far: Duplex = createEnd(() => near);
  return [near, far];
}
