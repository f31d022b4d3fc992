/** ROLE and the Replication section of INFO. Each shard has its own log, so all offsets are reported as 0. */
import { unknownMaster, type Replication } from '../../cluster/roles.js';
import type { CommandContext, InfoSection, NodeHandler } from '../../definition/command.js';
import { array, bulk, integer } from '../../protocol/reply.js';

/** Returns the role of the client's port. The addresses are those of the same port on other nodes. */
export function findReplication({ cluster, sentinel }: CommandContext): Replication {
  return (cluster ?? sentinel)?.describeReplication() ?? { kind: 'master', replicas: [] };
}

export const role: NodeHandler = (_, context) => {
  const replication = findReplication(context);
  if (replication.kind === 'master') {
    const replicas = replication.replicas.map(({ host, port }) =>
      array([bulk(host), bulk(String(port)), bulk('0')]),
    );
    return array([bulk('master'), integer(0), array(replicas)]);
  }
  const { host, port } = replication.master ?? unknownMaster;
  const state = replication.master === undefined ? 'connect' : 'connected';
  return array([bulk('slave'), bulk(host), integer(port), bulk(state), integer(0)]);
};

export function buildReplicationSection(context: CommandContext): InfoSection {
  const replication = findReplication(context);
  if (replication.kind === 'master') {
    const lines = replication.replicas.map(
      ({ host, port }, n) =>
        [`slave${n}`, `ip=${host},port=${port},state=online,offset=0,lag=0`] as const,
    );
    return {
      role: 'master',
      connected_slaves: lines.length,
      ...Object.fromEntries(lines),
      master_repl_offset: 0,
    };
  }
  const { host, port } = replication.master ?? unknownMaster;
  return {
    role: 'slave',
    master_host: host,
    master_port: port,
    master_link_status: replication.master === undefined ? 'down' : 'up',
    master_sync_in_progress: 0,
    slave_repl_offset: 0,
    // In Redis, the priority 0 marks a replica that is never promoted.
    slave_priority: 0,
    // The plain port forwards writes, whereas the cluster port redirects them.
    slave_read_only: Number(context.cluster !== undefined),
    connected_slaves: 0,
    master_repl_offset: 0,
  };
}
