/**
 * Checks regularly that the notifications of one server still cover all its changes, and rejects with
 * HistoryLost otherwise. No check changes the server's configuration, and only a probe writes to it.
 */
import { isCluster, type RedisConnection } from '../../connection.js';
import { failoverCause, HistoryLost } from '../followed-server.js';
import { readMissingClasses, type Probe } from './event-classes.js';
import { ServerState } from './server-state.js';
import type { Subscriber } from './subscriber.js';

interface MonitoredServer {
  readonly connection: RedisConnection;
  readonly subscriber: Subscriber;
  /** The probe is undefined unless the user has given `--probe`. */
  readonly probe: Probe | undefined;
  /** Each check calls this to learn whether an `evicted` notification has ever arrived. */
  readonly hasAnnouncedEviction: () => boolean;
}

export class SourceMonitor {
  /** The server's state just after the subscription began. */
  readonly firstState: ServerState;
  private readonly server: MonitoredServer;
  private lastState: ServerState;

  private constructor(server: MonitoredServer, state: ServerState) {
    this.server = server;
    this.firstState = state;
    this.lastState = state;
  }

  /** Starts the subscription. Rejects with the remedy if the server's notifications do not suffice. */
  static async start(server: MonitoredServer): Promise<SourceMonitor> {
    const name = server.connection.displayAddress;
    const { runId } = new ServerState(await server.subscriber.start());
    const state = await readState(server.connection);
    const obstacle = state.findObstacle();
    if (obstacle !== undefined) throw new Error(`${name} ${obstacle}`);
    if (state.runId !== runId) throw new HistoryLost(name, failoverCause);
    const missing = await findMissingClasses(server);
    if (missing === '') return new SourceMonitor(server, state);
    throw new Error(
      `${name} does not announce all writes, because its notify-keyspace-events lacks ${missing}: ` +
        "add EA to that setting, with CONFIG SET or in your provider's console",
    );
  }

  /** Resolves to the server's state, once the notifications of all writes up to that state have arrived. */
  async check(): Promise<ServerState> {
    const { server, firstState } = this;
    const name = server.connection.displayAddress;
    const state = await readState(server.connection);
    const loss = state.findLoss(this.lastState);
    if (loss !== undefined) throw new HistoryLost(name, loss);
    this.lastState = state;
    const missing = await findMissingClasses(server);
    await server.subscriber.drain();
    // A probe cannot cause an eviction, so that class is tested by the first real one.
    const missesEvictions =
      state.evictedKeyCount > firstState.evictedKeyCount && !server.hasAnnouncedEviction();
    if (missing === '' && !missesEvictions) return state;
    throw new HistoryLost(
      name,
      `does not announce all writes (its notify-keyspace-events lacks ${missing || 'e'})`,
    );
  }
}

async function readState(connection: RedisConnection): Promise<ServerState> {
  const info = await connection.execute('INFO', 'all');
  const cluster = isCluster(connection.info) ? await connection.execute('CLUSTER', 'INFO') : '';
  return new ServerState(`${String(info)}\n${String(cluster)}`);
}

function findMissingClasses({ connection, subscriber, probe }: MonitoredServer): Promise<string> {
  return probe?.findMissingClasses(connection, subscriber) ?? readMissingClasses(connection);
}
