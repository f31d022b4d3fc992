import assert from 'node:assert/strict';
import { EventEmitter } from 'node:events';
import { Server, type Socket } from 'node:net';
import { ConnectionBudget } from '../../src/auth/connection-budget.js';

let lastPort = 0;

class FakeSocket extends EventEmitter {
  readonly remoteAddress: string;
  readonly remotePort = ++lastPort;
  destroyed = false;

  constructor(remoteAddress: string) {
    super();
    this.remoteAddress = remoteAddress;
  }

  destroy(): void {
    if (this.destroyed) return;
    this.destroyed = true;
    this.emit('close');
  }
}

describe('the limit on the open connections of a node (D76)', () => {
  let budget: ConnectionBudget;
  let ports: Server[];
  let evicted: string[];

  function limitFiles(filesMax: number): void {
    evicted = [];
    budget = new ConnectionBudget(filesMax, (address) => evicted.push(address));
    ports = [new Server(), new Server()];
    for (const port of ports) budget.watch(port);
  }

  /** Opens `count` connections, distributed over the ports. */
  function connect(count: number, address = 'a'): Socket[] {
    return Array.from({ length: count }, (_, n) => {
      const socket = new FakeSocket(address);
      ports[n % ports.length]?.emit('connection', socket);
      return socket as unknown as Socket;
    });
  }

  const open = (sockets: readonly Socket[]): Socket[] => sockets.filter((each) => !each.destroyed);

  beforeEach(() => {
    limitFiles(16);
  });

  it('allows all ports together half of the file descriptors, and closes the oldest unauthenticated connections to make room', () => {
    const users = connect(3);
    for (const user of users) assert.ok(budget.admit(user, 'client'));
    const idle = connect(100);
    assert.deepEqual(open([...users, ...idle]), [...users, ...idle.slice(-5)]);
    assert.equal(evicted.length, 95);
  });

  it('closes only connections of the flooding address when one address floods the node', () => {
    const slow = connect(2, 'b');
    connect(100);
    assert.equal(open(slow).length, 2);
    assert.deepEqual(new Set(evicted), new Set('a'));
  });

  it('reserves a quarter of the connections for other nodes of the cluster', () => {
    const clients = connect(7);
    const admitted = clients.map((client) => budget.admit(client, 'client'));
    assert.deepEqual(admitted, [true, true, true, true, true, true, false]);
    for (const node of connect(2)) assert.ok(budget.admit(node, 'node') && !node.destroyed);
    assert.deepEqual(open(clients), clients.slice(0, 6));
    assert.deepEqual(open(connect(1)), []);
  });

  it('frees the capacity of closed connections', () => {
    for (let round = 0; round < 3; round++) {
      const sockets = connect(8);
      for (const socket of sockets.slice(0, 6)) assert.ok(budget.admit(socket, 'client'));
      for (const socket of sockets) socket.destroy();
    }
    assert.deepEqual([evicted, budget.queues().map(({ length }) => length)], [[], [0, 0]]);
  });

  it('keeps at most 2,048 unauthenticated connections if logins are required, even without a file descriptor limit', () => {
    limitFiles(Infinity);
    const pool = connect(3000);
    assert.equal(open(pool).length, 3000);
    for (const socket of pool) socket.destroy();
    budget.needsLogin = () => true;
    assert.equal(open(connect(3000)).length, 2048);
  });
});
