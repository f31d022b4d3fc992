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
    name: 'seed-accepts-a-second-list',
    breaks: 'A seed drops its list of founders for the list of another seed (D91)',
    file: protocol,
    find: 'if (own.founders.length > 0) return wait(explainPendingList(facts));',
    replace:
      'if (own.founders.length > 0 && answers.every(({ report }) => report.founders.length === 0 || isSameList(report.founders, own.founders))) return wait(explainPendingList(facts));',
    checks: [simulation],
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
    name: 'wiped-seed-takes-its-old-id',
    breaks: 'A wiped seed votes under the id of its lost directory (D93)',
    file: protocol,
    find: 'founders.findIndex(({ directoryId }) => directoryId === node.directoryId)',
    replace: 'founders.findIndex(({ clientAddress }) => clientAddress === node.clientAddress)',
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
    name: 'init-despite-expect-cluster',
    breaks: 'A node with --expect-cluster executes `cluster init` (D94)',
    file: 'src/node/cluster-admission.ts',
    find: 'view.version === 0 && config.expectCluster !== undefined',
    replace: "view.version === 0 && config.expectCluster === ''",
    checks: [servers('refuse cluster init')],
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
    name: 'bootstrap-leaves-permissions-off',
    breaks: 'A cluster that --bootstrap-admin creates is open to everyone (D96)',
    file: 'src/meta/commands/init-command.ts',
    find: 'enabled: true, roles',
    replace: 'enabled: false, roles',
    checks: [servers('D96')],
  },
  {
    name: 'empty-topology-counts-as-permissions',
    breaks: 'A founder admits everyone while its cluster does not exist yet (D96)',
    file: 'src/node/components.ts',
    find: 'if (view.topology.version > 0) permissions.refresh(local);',
    replace: 'permissions.refresh(local);',
    checks: [servers('D96: deny users')],
  },
  {
    name: 'open-until-bootstrap',
    breaks: 'Anyone can create the cluster before --bootstrap-admin takes effect (D96)',
    file: 'src/cluster/permission-cache.ts',
    find: 'this.options.areExpected === true || ',
    replace: '',
    checks: [tests('cluster/permission-cache', 'D96')],
  },
];
