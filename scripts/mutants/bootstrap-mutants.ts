/** Mutants of the bootstrap protocol: a second cluster, a second voter, or a cluster left open. */
import { tests, type Mutant } from './mutant.js';

const protocol = 'src/node/seeds/protocol.ts';
const simulation = tests('sim/bootstrap/bootstrap-sim');
const servers = (titles: string): ReturnType<typeof tests> =>
  tests('processes/cluster/seeds', titles);

export const bootstrapMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'one-shard-makes-all-nodes-unready',
    breaks: 'A shard without a quorum takes running nodes out of their load balancer (D221)',
    file: 'src/node/readiness.ts',
    find: 'this.hasBeenReady ||= reason === undefined;',
    replace: '',
    checks: [tests('node/readiness')],
  },
  {
    name: 'list-reported-before-it-is-stored',
    breaks: 'A seed reports a list of founders that is not durable (D91)',
    file: 'src/node/seeds/discovery.ts',
    find: '    this.options.store(record);\n    this.record = record;',
    replace: '    this.record = record;\n    this.options.store(record);',
    checks: [tests('node/seeds/discovery')],
  },
  {
    name: 'founder-starts-without-all-seeds',
    breaks: 'A founder starts Raft before every seed has accepted the list (D92)',
    file: protocol,
    find: 'return founders.every(({ clientAddress }) =>',
    replace:
      'return 2 * accepting.length > founders.length || founders.every(({ clientAddress }) =>',
    checks: [simulation],
  },
  {
    name: 'founders-trusted-on-first-use',
    breaks: 'Any directory can take the id of a founder that has not connected yet (D93)',
    file: 'src/node/join.ts',
    find: "identity.remember(at + 1, Buffer.from(directoryId, 'hex'))",
    replace: 'void directoryId',
    checks: [servers('D93')],
  },
  {
    name: 'bootstrap-despite-expect-cluster',
    breaks: 'Seeds with --expect-cluster join another cluster, or start a new one (D94)',
    file: protocol,
    find: 'expectCluster === undefined || report.identity === expectCluster',
    replace: 'expectCluster === undefined || report.identity !== undefined',
    checks: [tests('node/seeds/protocol')],
  },
  {
    name: 'handshake-ignores-cluster-identity',
    breaks: 'A node accepts a peer of a new cluster with the same name (D95)',
    file: 'src/transport/handshake.ts',
    find: 'if (other === cluster.identity) return undefined;',
    replace: 'if (other.length === cluster.identity.length) return undefined;',
    checks: [tests('transport/handshake', 'D95')],
  },
  {
    name: 'open-until-bootstrap',
    breaks: 'Anyone can create the cluster before --bootstrap-admin takes effect (D96)',
    file: 'src/cluster/permission-cache.ts',
    find: 'this.options.areExpected === true || ',
    replace: '',
    checks: [tests('cluster/permission-cache', 'D96')],
  },
  {
    name: 'prefer-counts-as-tls',
    breaks: 'A node with --tls-mode prefer serves other machines in plaintext (D900)',
    file: 'src/config/exposure.ts',
    find: " && config.tlsMode === 'require'",
    replace: '',
    checks: [tests('config/exposure', 'D900')],
  },
  {
    name: 'serve-strangers-without-access-control',
    breaks: 'While access control is off, other machines need no certificate (D901)',
    file: 'src/auth/access.ts',
    find: 'if (!this.hasTrustedAddress) this.accessControl.requireCertificate(this.getIdentity());',
    replace: '',
    checks: [tests('auth/other-machines', 'D901')],
  },
  {
    name: 'upgrade-locks-clients-out',
    breaks:
      'A rolling upgrade goes on although it locks out the clients without a certificate (D902)',
    file: 'src/config/exposure.ts',
    find: 'cluster.level >= closedByDefaultLevel',
    replace: 'cluster.level >= closedByDefaultLevel - 1',
    checks: [tests('config/exposure', 'D902')],
  },
  {
    name: 'outdated-permissions-used',
    breaks: 'A node that knows of newer permissions accepts a revoked token (D942)',
    file: 'src/cluster/permission-cache.ts',
    find: 'this.isOverdue = true;',
    replace: '',
    checks: [tests('cluster/permission-cache', 'D942')],
  },
];
