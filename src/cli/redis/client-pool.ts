/**
 * The clients with which an import reaches Quorate, and their recovery from a node that does not reply.
 *
 * A write that a node leaves unanswered is repeated only once it can no longer take effect, because it could
 * otherwise overwrite a newer value. A node answers every command by its deadline, so a
 * slow command is simply awaited. If even that time passes, all clients are closed, so that ioredis
 * cannot send any of their commands again. The pool then waits for another deadline, because the node
 * may have started a command only just before, and opens new clients. A frozen node may not even have read
 * the commands, and would execute them when it resumes, so such an import cannot end with success.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Address } from '../../config/address.js';
import { formatDuration } from '../../overview/format.js';
import { listPrimaryAddresses, type Client } from './clients.js';

/**
 * A node runs the transactions of one connection one after another. It therefore takes
 * several connections to keep a node busy while it waits for its disk.
 */
const clientCount = 8;

/** Reports that the pool has closed a command's client. The command may be sent again. */
export class NoReply extends Error {
  override readonly name = 'NoReply';
}

export interface PoolOptions {
  /** The server's name in messages. */
  readonly name: string;
  /** The server's deadline for a command, plus an allowance for the network and for queues. */
  readonly replyWaitMs: number;
  /** Opens a client. `nodes` lists the known nodes of a cluster, of which some may be down. */
  readonly connect: (nodes: readonly Address[]) => Promise<Client>;
}

type Clients = readonly [Client, ...Client[]];

export class ClientPool {
  /** True once the pool has closed clients whose commands had no reply. */
  hasAbandonedCommands = false;
  private readonly options: PoolOptions;
  private clients: Clients;
  /** The replacement of `clients` that is in progress, or that has failed. */
  private recovery: Promise<void> | undefined;
  private readonly closing = new AbortController();
  private turn = 0;

  private constructor(options: PoolOptions, clients: Clients) {
    this.options = options;
    this.clients = clients;
  }

  static async open(options: PoolOptions): Promise<ClientPool> {
    return new ClientPool(options, await connectAll(options, []));
  }

  get firstClient(): Client {
    return this.clients[0];
  }

  /** Resolves once the pool has open clients. Rejects if they could not be replaced. */
  async waitUntilOpen(): Promise<void> {
    await this.recovery;
  }

  /**
   * Makes one attempt of a request, and rejects with NoReply if it is abandoned. With `isSpread`, it
   * takes the next client in turn. Other requests share the first client, because a node batches only
   * the commands of one connection.
   */
  async send<T>(isSpread: boolean, run: (client: Client) => Promise<T>): Promise<T> {
    const { clients } = this;
    const isAbandoned = (): boolean => this.recovery !== undefined || this.clients !== clients;
    const client = clients[isSpread ? this.turn++ % clients.length : 0] ?? clients[0];
    let timer: NodeJS.Timeout | undefined;
    try {
      return await new Promise<T>((resolve, reject) => {
        const abandon = (): void => {
          if (!isAbandoned()) this.startRecovery();
          reject(new NoReply());
        };
        // The timer must not keep the process alive once the import has failed for another reason.
        timer = setTimeout(abandon, this.options.replyWaitMs).unref();
        run(client).then(resolve, reject);
      });
    } catch (cause) {
      throw isAbandoned() ? new NoReply('a node does not reply', { cause }) : cause;
    } finally {
      clearTimeout(timer);
    }
  }

  close(): void {
    this.closing.abort();
    disconnectAll(this.clients);
  }

  private startRecovery(): void {
    const { options, clients, closing } = this;
    const nodes = clients.flatMap((client) => listPrimaryAddresses(client) ?? []);
    disconnectAll(clients);
    this.hasAbandonedCommands = true;
    const wait = formatDuration(options.replyWaitMs);
    console.error(
      `${options.name}: a node has not replied for ${wait}, so its commands are sent again in ${wait}. ` +
        'If it is frozen, kill it. An import that writes must be repeated afterwards',
    );
    const replaceClients = async (): Promise<void> => {
      await sleep(options.replyWaitMs, undefined, { signal: closing.signal });
      this.clients = await connectAll(options, nodes);
      this.recovery = undefined;
      if (closing.signal.aborted) disconnectAll(this.clients);
    };
    this.recovery = replaceClients();
    // `waitUntilOpen` reports a failure to every later request, but there may be none.
    this.recovery.catch(() => undefined);
  }
}

async function connectAll({ connect }: PoolOptions, nodes: readonly Address[]): Promise<Clients> {
  const first = await connect(nodes);
  const others = await Promise.allSettled(
    Array.from({ length: clientCount - 1 }, () => connect(nodes)),
  );
  const clients: Clients = [
    first,
    ...others.flatMap((each) => (each.status === 'fulfilled' ? [each.value] : [])),
  ];
  const failure = others.find((each) => each.status === 'rejected');
  if (failure === undefined) return clients;
  disconnectAll(clients);
  throw failure.reason;
}

function disconnectAll(clients: Clients): void {
  for (const client of clients) client.disconnect();
}
