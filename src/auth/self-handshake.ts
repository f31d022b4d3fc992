/**
 * Tests a node's certificate in an in-memory TLS handshake with itself. A node is both server and client to
 * its peers, so OpenSSL verifies the chain in both roles exactly as they will: signatures, key usages, path
 * lengths, name constraints and key sizes.
 */
import { Duplex } from 'node:stream';
import { connect, createServer, type SecureContextOptions, type TLSSocket } from 'node:tls';
import { messageOf } from '../runtime/errors.js';
import { explainRejection } from './identity.js';

/**
 * Returns undefined if both ends accept the certificate. Otherwise returns a description of the
 * problem, worded to follow the certificate's file name in an error message.
 */
export async function findHandshakeProblem(pem: SecureContextOptions): Promise<string | undefined> {
  const [clientEnd, serverEnd] = createPipe();
  try {
    const [client, server] = await Promise.all([
      handshakeAsClient(clientEnd, pem),
      handshakeAsServer(serverEnd, pem),
    ]);
    return describeRejection(client, 'serverAuth') ?? describeRejection(server, 'clientAuth');
  } catch (error) {
    return `fails in a TLS handshake (${messageOf(error)}): have it issued again`;
  } finally {
    clientEnd.destroy();
    serverEnd.destroy();
  }
}

/** Describes why `verifier` rejected the other end's certificate. `usage` is the key usage that it requires. */
function describeRejection(verifier: TLSSocket, usage: string): string | undefined {
  if (verifier.authorized) return undefined;
  const code = String(verifier.authorizationError);
  return code === 'INVALID_PURPOSE'
    ? `or a CA of its chain lacks the key usage for ${usage}: have it issued for both serverAuth and clientAuth`
    : `would be refused by other nodes, because ${explainRejection(code)}`;
}

function handshakeAsClient(socket: Duplex, pem: SecureContextOptions): Promise<TLSSocket> {
  return new Promise((resolve, reject) => {
    // The caller has already checked the certificate's name.
    const verifyOptions = { rejectUnauthorized: false, checkServerIdentity: () => undefined };
    const client: TLSSocket = connect({ ...pem, ...verifyOptions, socket }, () => {
      resolve(client);
    }).on('error', reject);
  });
}

function handshakeAsServer(socket: Duplex, pem: SecureContextOptions): Promise<TLSSocket> {
  return new Promise((resolve, reject) => {
    createServer({ ...pem, requestCert: true, rejectUnauthorized: false }, (accepted) => {
      resolve(accepted.on('error', reject));
    })
      .on('tlsClientError', reject)
      .emit('connection', socket);
  });
}

/** Returns two connected in-memory streams: bytes written to one are read from the other. */
function createPipe(): [Duplex, Duplex] {
  const createEnd = (other: () => Duplex): Duplex =>
    new Duplex({
      read: () => undefined,
      write: (bytes: Buffer, _, done) => {
        // Deliver asynchronously, because OpenSSL must return from this write before it receives the reply.
        queueMicrotask(() => {
          other().push(bytes);
          done();
        });
      },
    });
  const clientEnd: Duplex = createEnd(() => serverEnd);
  const serverEnd: Duplex = createEnd(() => clientEnd);
  return [clientEnd, serverEnd];
}
