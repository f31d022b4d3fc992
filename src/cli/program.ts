/**
 * Builds the commander tree of `quorate`. Each top-level command lives in a module that is imported only when the command
 * line names it, so `--help` and `quorate server` do not spend CPU time on loading the client library or other commands.
 */
import { Command } from 'commander';
import { packageVersion } from '../config/package-version.js';

interface LazyCommand {
  readonly name: string;
  /** The command's line in `quorate --help`. */
  readonly summary: string;
  readonly load: () => Promise<Command>;
}

/** The top-level commands, in the order of `quorate --help`. */
const commands: readonly LazyCommand[] = [
  {
    name: 'demo',
    summary: 'show that a local cluster loses no data when a leader is killed',
    load: async () => (await import('./demo-command.js')).demoCommand(),
  },
  {
    name: 'dev',
    summary: 'run a local cluster until Ctrl-C',
    load: async () => (await import('./local/dev.js')).createDevCommand(),
  },
  {
    name: 'server',
    summary: 'run one node, or one per core',
    load: async () => (await import('./server-command.js')).serverCommand(),
  },
  {
    name: 'probe',
    summary: 'check that the local server is ready, for container health checks',
    load: async () => (await import('./probe-command.js')).probeCommand(),
  },
  {
    name: 'compile-binding',
    summary: 'compile the RocksDB binding, for Linux on arm64 and CPUs without AVX2',
    load: async () => (await import('./compile-binding.js')).compileBindingCommand(),
  },
  {
    name: 'get',
    summary: 'print the value of a key',
    load: async () => (await import('./kv/kv-commands.js')).getCommand(),
  },
  {
    name: 'put',
    summary: 'write a key',
    load: async () => (await import('./kv/kv-commands.js')).putCommand(),
  },
  {
    name: 'del',
    summary: 'delete a key, or all keys with a prefix',
    load: async () => (await import('./kv/kv-commands.js')).deleteCommand(),
  },
  {
    name: 'kv',
    summary: 'read and write keys: scan, watch, incr, cas, txn, load, dump, shell',
    load: async () => (await import('./kv/kv-group.js')).kvCommand(),
  },
  {
    name: 'lease',
    summary: 'grant, list, renew and revoke leases, whose keys are deleted when they end',
    load: async () => (await import('./coordination/lease-commands.js')).leaseCommand(),
  },
  {
    name: 'lock',
    summary: 'run a command while holding a lock',
    load: async () => (await import('./coordination/lock-commands.js')).lockCommand(),
  },
  {
    name: 'elect',
    summary: 'take part in a leader election, or observe it',
    load: async () => (await import('./coordination/lock-commands.js')).electCommand(),
  },
  {
    name: 'status',
    summary: 'show the status of every node and its Raft groups',
    load: async () => (await import('./cluster/status-command.js')).statusCommand(),
  },
  {
    name: 'cluster',
    summary: 'create, inspect, check and configure a cluster',
    load: async () => (await import('./cluster/cluster-commands.js')).clusterCommand(),
  },
  {
    name: 'node',
    summary: 'manage the nodes of the cluster',
    load: async () => (await import('./cluster/node-commands.js')).nodeCommand(),
  },
  {
    name: 'shard',
    summary: 'manage shards, their replicas and leaders',
    load: async () => (await import('./resharding/shard-commands.js')).shardCommand(),
  },
  {
    name: 'slot',
    summary: 'inspect slots and their owners; pin hot keys',
    load: async () => (await import('./resharding/slot-commands.js')).slotCommand(),
  },
  {
    name: 'migration',
    summary: 'move slots between shards without downtime',
    load: async () => (await import('./resharding/migration-commands.js')).migrationCommand(),
  },
  {
    name: 'backup',
    summary: 'create, verify, read, restore and prune backups',
    load: async () => (await import('./backup/backup-commands.js')).backupCommand(),
  },
  {
    name: 'standby',
    summary: 'keep a second cluster up to date from restore points, and promote it',
    load: async () => (await import('./standby/standby-commands.js')).standbyCommand(),
  },
  {
    name: 'recover',
    summary: 'recover Raft groups that have permanently lost their quorum',
    load: async () => (await import('./cluster/recover-command.js')).recoverCommand(),
  },
  {
    name: 'cert',
    summary: 'create and inspect TLS certificates',
    load: async () => (await import('./security/cert-commands.js')).certCommand(),
  },
  {
    name: 'auth',
    summary: 'manage users, roles, permissions and tokens',
    load: async () => (await import('./security/auth-commands.js')).authCommand(),
  },
  {
    name: 'redis',
    summary: 'import data from Redis, or export it to Redis',
    load: async () => (await import('./redis/redis-commands.js')).redisCommand(),
  },
  {
    name: 'bench',
    summary: 'benchmark a running cluster with the YCSB workloads',
    load: async () => (await import('./bench/bench-command.js')).benchCommand(),
  },
];

/**
 * Builds the command tree, loading only the command that `args` names. The other commands are
 * placeholders for the help page.
 */
export function loadProgramFor(args: readonly string[]): Promise<Command> {
  // No option of the program itself takes a value, so the first operand is the command.
  const [first, second] = args.filter((arg) => !arg.startsWith('-'));
  const requested = first === 'help' ? second : first;
  return buildProgram((name) => name === requested);
}

/** Returns the program with every command loaded, for tools that walk the whole tree. */
export function loadFullProgram(): Promise<Command> {
  return buildProgram(() => true);
}

async function buildProgram(shouldLoad: (name: string) => boolean): Promise<Command> {
  const program = new Command('quorate')
    .description('A sharded, Raft-replicated, linearizable key-value service.')
    .version(packageVersion)
    .addHelpText(
      'after',
      '\nExit codes: 0 ok, 1 error, 2 usage, 3 unhealthy or partial, 4 unknown outcome of a write.',
    )
    .showHelpAfterError('(see --help)');
  for (const { name, summary, load } of commands) {
    const command = shouldLoad(name) ? await load() : new Command(name);
    program.addCommand(command.summary(summary).description(command.description() || summary));
  }
  return program;
}
