/**
 * The connections to all nodes of one side of the differential test, which take turns. So a value
 * that one node has written is read through another, and the same goes for scripts, cursors and dumps.
 */
import type { Argv } from './cases.js';
import type { Connection, Reply } from './connection.js';

export class ConnectionRing {
  private readonly connections: readonly Connection[];
  private turn = 0;

  constructor(connections: readonly Connection[]) {
    this.connections = connections;
  }

  /** Returns the connection whose turn it is, for commands that must share one. */
  take(): Connection {
    const connection = this.connections[this.turn++ % this.connections.length];
    if (connection === undefined) throw new RangeError('the ring has no connection');
    return connection;
  }

  /** Sends the commands in one write, on the connection whose turn it is. */
  send(commands: readonly Argv[]): Promise<Reply[]> {
    return this.take().send(commands);
  }

  /** Sends a command that changes the state of a connection, such as SELECT, on all of them. */
  async sendToAll(argv: Argv): Promise<void> {
    await Promise.all(this.connections.map((connection) => connection.send([argv])));
  }

  /** Gives the turn to the first connection, so that a repeated case reaches the same nodes. */
  rewind(): void {
    this.turn = 0;
  }

  close(): void {
    for (const connection of this.connections) connection.close();
  }
}
