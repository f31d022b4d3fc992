/**
 * A round-robin TCP load balancer, which behaves like a Kubernetes Service. Each new connection goes
 * to the next target that accepts it, and stays there. If that target dies, the connection closes.
 *
 * With the targets A, B and C, of which B is dead, four connections go to A, C, A and C.
 */
import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { host, parsePort } from '../../../src/testing/ports.js';

export class LoadBalancer {
  private readonly targets: readonly string[];
  private readonly server = createServer({ noDelay: true });
  /** The clients' open connections. A connection's target is undefined until one has accepted it. */
  private readonly connections = new Map<Socket, string | undefined>();
  private nextTarget = 0;

  private constructor(targets: readonly string[]) {
    this.targets = targets;
    this.server.on('connection', (client) => void this.forward(client));
  }

  /** The targets are addresses on the loopback interface. The first connection goes to the first one. */
  static async start(targets: readonly string[]): Promise<LoadBalancer> {
    const balancer = new LoadBalancer(targets);
    await once(balancer.server.listen(0, host), 'listening');
    return balancer;
  }

  get address(): string {
    return `${host}:${(this.server.address() as AddressInfo).port}`;
  }

  /** Returns the number of open connections to each target, in the order of the targets. */
  countConnections(): readonly number[] {
    const used = [...this.connections.values()];
    return this.targets.map((target) => used.filter((each) => each === target).length);
  }

  close(): void {
    this.server.close();
    for (const client of this.connections.keys()) client.destroy();
  }

  private async forward(client: Socket): Promise<void> {
    this.connections.set(client, undefined);
    // A socket closes after an error, and the other side sees only that.
    client.on('error', () => undefined).on('close', () => this.connections.delete(client));
    const first = this.takeTurn();
    for (const target of [...this.targets.slice(first), ...this.targets.slice(0, first)]) {
      const server = await tryToConnect(target);
      if (server === undefined) {
        // The dead target's successor gets this connection, and so gives up its own turn.
        this.takeTurn();
        continue;
      }
      if (client.destroyed) {
        server.destroy();
        return;
      }
      this.connections.set(client, target);
      client.on('close', () => server.destroySoon()).pipe(server);
      server.on('close', () => client.destroySoon()).pipe(client);
      return;
    }
    client.destroy();
  }

  /** Returns the index of the target whose turn it is, and passes the turn on. */
  private takeTurn(): number {
    return this.nextTarget++ % this.targets.length;
  }
}

/** Resolves with undefined if the target refuses the connection. */
function tryToConnect(target: string): Promise<Socket | undefined> {
  const socket = connect({ host, port: parsePort(target), noDelay: true });
  socket.on('error', () => undefined);
  return once(socket, 'connect').then(
    () => socket,
    () => undefined,
  );
}

/** Runs a test with a load balancer in front of the plain Redis ports of `nodes`, in this order. */
export async function withLoadBalancer<T>(
  cluster: LocalCluster,
  nodes: readonly number[],
  run: (balancer: LoadBalancer) => Promise<T>,
): Promise<T> {
  const balancer = await LoadBalancer.start(
    nodes.map((id) => cluster.node(id).redisPlainAddress ?? ''),
  );
  try {
    return await run(balancer);
  } finally {
    balancer.close();
  }
}
