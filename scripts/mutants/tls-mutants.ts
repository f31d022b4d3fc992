/**
 * Mutants of TLS authentication. They change which identity a certificate proves, and which
 * connections are accepted.
 */
import { tests, type Mutant } from './mutant.js';

const identityTests = tests('auth/identity');
const portAccessTests = tests('auth/ports');

export const tlsMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'identity-of-any-ca',
    breaks: 'A certificate from another CA is accepted as a node identity',
    file: 'src/auth/identity.ts',
    find: 'if (!socket.authorized)',
    replace: 'if (socket.destroyed)',
    checks: [identityTests],
  },
  {
    name: 'wildcard-is-a-node',
    breaks: 'A wildcard certificate for *.quorate is accepted as a node identity',
    file: 'src/auth/identity.ts',
    find: 'wildcards: false',
    replace: 'wildcards: true',
    checks: [identityTests],
  },
  {
    name: 'user-at-the-peer-port',
    breaks: 'A user certificate is accepted on the peer port',
    file: 'src/auth/accept.ts',
    find: "identity?.kind !== 'node'",
    replace: "identity === undefined || identity.kind === 'rejected'",
    checks: [portAccessTests],
  },
  {
    name: 'plain-although-tls-is-required',
    breaks: 'A node that requires TLS accepts plaintext connections',
    file: 'src/auth/accept.ts',
    find: "if (mode === 'require') {",
    replace: "if (mode !== 'require') {",
    checks: [portAccessTests],
  },
  {
    name: 'certificate-until-the-restart',
    breaks: 'A node presents its old certificate until it is restarted',
    file: 'src/auth/accept.ts',
    find: 'this.tlsServer.setSecureContext({ ...credentials.pem, ...noSessionResumptionOptions });',
    replace: '',
    checks: [tests('auth/accept')],
  },
  {
    name: 'any-server-is-a-node',
    breaks: 'A node or client trusts any server with a certificate of its CA',
    file: 'src/auth/dial.ts',
    find: "if (parseIdentity(certificate, nodeName)?.kind === 'node') return undefined;",
    replace: "if (nodeName !== '') return undefined;",
    checks: [tests('auth/dial')],
  },
];
