/**
 * CLIENT LIST, KILL and UNBLOCK for the connections of other nodes, by scatter-gather. A filter with
 * ids goes only to the nodes that issued them, and any other filter only to the voting nodes.
 *
 * The node that received the command has checked the permissions, and its filter names the user to
 * whose connections the command is restricted.
 */
import type {
  ListRedisClientsReply,
  ListRedisClientsRequest,
  RedisClientFilter,
  RedisClientLine,
  UnblockRedisClientRequest,
} from '../../../proto/messages.js';
import { rpc } from '../../wire/rpc.js';
import { describeClient } from '../clients/client-description.js';
import { mayHaveIssued } from '../clients/client-ids.js';
import type { ClientRegistry } from '../clients/client-registry.js';
import { selectClients } from '../clients/client-selection.js';
import { CommandError } from '../protocol/errors.js';
import type { PeerCalls } from './peer-calls.js';
import type { PeerClients } from './peers.js';

/** A line has about 350 bytes, and at most 3.5 KiB, so a page takes a few milliseconds. */
export const pageLinesMax = 500;
/** A longer list of ids is applied to the replies, because a node that rejects a request counts as unresponsive. */
const sentIdsMax = 500;

export class RemoteClients implements PeerClients {
  private readonly calls: PeerCalls;

  constructor(calls: PeerCalls) {
    this.calls = calls;
  }

  async list(filter: RedisClientFilter, bytesMax: number): Promise<readonly RedisClientLine[]> {
    const lines: RedisClientLine[] = [];
    const keptIds = filter.ids.length > sentIdsMax ? new Set(filter.ids) : undefined;
    const sentFilter = keptIds === undefined ? filter : { ...filter, ids: [] };
    let bytes = 0;
    const listNode = async (node: number): Promise<void> => {
      for (let afterId: number | undefined = 0; afterId !== undefined && bytes <= bytesMax;) {
        const request: ListRedisClientsRequest = { filter: sentFilter, afterId };
        const page = (await this.calls.call(node, rpc.listRedisClients, request))?.lines ?? [];
        const kept = page.filter(({ id }) => keptIds?.has(id) ?? true);
        lines.push(...kept);
        for (const { text } of kept) bytes += text.length;
        afterId = page.length < pageLinesMax ? undefined : page.at(-1)?.id;
      }
    };
    await Promise.all(this.findNodes(filter.ids).map(listNode));
    if (bytes <= bytesMax) return lines;
    throw new CommandError(`ERR the list exceeds ${bytesMax} bytes: filter it by TYPE or ID`);
  }

  async findNode(filter: RedisClientFilter): Promise<number | undefined> {
    const nodes = this.findNodes(filter.ids);
    const replies = await Promise.all(
      nodes.map((node) => this.calls.call(node, rpc.listRedisClients, { filter, afterId: 0 })),
    );
    return nodes.find((_, n) => (replies[n]?.lines.length ?? 0) > 0);
  }

  async kill(filter: RedisClientFilter): Promise<number> {
    const replies = await Promise.all(
      this.findNodes(filter.ids).map((node) =>
        this.calls.call(node, rpc.killRedisClients, { filter }),
      ),
    );
    return replies.reduce((sum, reply) => sum + (reply?.count ?? 0), 0);
  }

  async unblock(request: UnblockRedisClientRequest): Promise<boolean> {
    const replies = await Promise.all(
      this.findNodes([request.id]).map((node) =>
        this.calls.call(node, rpc.unblockRedisClient, request),
      ),
    );
    return replies.some((reply) => reply?.isUnblocked === true);
  }

  private findNodes(ids: readonly number[]): readonly number[] {
    if (ids.length === 0) return this.calls.listVotingPeers();
    return this.calls.listPeers().filter((node) => ids.some((id) => mayHaveIssued(node, id)));
  }
}

/** Serves one page of another node's CLIENT LIST, in the order of the ids. */
export function listClientPage(
  clients: ClientRegistry,
  { filter, afterId }: { readonly filter: RedisClientFilter; readonly afterId: number },
  nowMs: number,
): ListRedisClientsReply {
  const page = selectClients(clients, filter, nowMs)
    .filter(({ id }) => id > afterId)
    .sort((one, other) => one.id - other.id)
    .slice(0, pageLinesMax);
  return { lines: page.map((client) => describeClient(client, nowMs)) };
}
