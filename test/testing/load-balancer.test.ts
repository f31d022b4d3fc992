import { once } from 'node:events';
import { connect, createServer, type Server, type Socket } from 'node:net';
import { expect } from 'chai';
import { freePorts, host, parsePort } from '../../src/testing/ports.js';
import { LoadBalancer } from '../processes/support/load-balancer.js';

/** A server that answers every request with its name and the request. */
class Target {
  private readonly server: Server;
  private readonly sockets: Socket[] = [];

  constructor(name: string) {
    this.server = createServer((socket) => {
      this.sockets.push(socket);
      socket.on('data', (request) => socket.write(`${name}${String(request)}`));
    });
  }

  async listen(port: number): Promise<void> {
    await once(this.server.listen(port, host), 'listening');
  }

  kill(): void {
    this.server.close();
    for (const socket of this.sockets.splice(0)) socket.destroy();
  }
}

describe('the load balancer of the tests', () => {
  const [a, b, c] = [new Target('A'), new Target('B'), new Target('C')];
  let ports: readonly number[];
  let balancer: LoadBalancer;

  const openConnection = (): Socket => connect(parsePort(balancer.address), host);

  /** Opens connections one after another, and returns the replies to their numbers. */
  async function collectReplies(count: number): Promise<string> {
    const replies: string[] = [];
    for (let n = 1; n <= count; n++) {
      const socket = openConnection();
      socket.write(String(n));
      replies.push(String(await once(socket, 'data')));
    }
    return replies.join(' ');
  }

  beforeEach(async () => {
    ports = await freePorts(3);
    await Promise.all([a, b, c].map((target, at) => target.listen(ports[at] ?? 0)));
    balancer = await LoadBalancer.start(ports.map((port) => `${host}:${port}`));
  });

  afterEach(() => {
    balancer.close();
    for (const target of [a, b, c]) target.kill();
  });

  it('gives new connections to its targets in turn', async () => {
    expect(await collectReplies(4)).to.equal('A1 B2 C3 A4');
    expect(balancer.countConnections()).to.deep.equal([2, 1, 1]);
  });

  it('skips a dead target until it listens again', async () => {
    b.kill();
    expect(await collectReplies(4)).to.equal('A1 C2 A3 C4');
    await b.listen(ports[1] ?? 0);
    expect(await collectReplies(3)).to.equal('A1 B2 C3');
  });

  it('closes a connection whose target dies, and one that no target accepts', async () => {
    const established = openConnection();
    established.write('1');
    await once(established, 'data');
    for (const target of [a, b, c]) target.kill();
    expect(await established.toArray()).to.deep.equal([]);
    expect(await openConnection().toArray()).to.deep.equal([]);
  });
});
