/** A connection to a Redis port that returns each reply as its bytes, for comparisons. */
import { connect, type Socket } from 'node:net';
import { parse, RedisClient } from '../../support/redis-client.js';

export class RawConnection {
  private readonly socket: Socket;
  private text = '';
  private readonly waiting: { resolve(reply: Buffer): void; reject(error: Error): void }[] = [];

  constructor(socket: Socket) {
    this.socket = socket;
    socket.on('data', (piece) => {
      this.text += piece.toString('latin1');
      for (let reply = parse(this.text, 0); reply !== undefined; reply = parse(this.text, 0)) {
        this.waiting.shift()?.resolve(Buffer.from(this.text.slice(0, reply.end), 'latin1'));
        this.text = this.text.slice(reply.end);
      }
    });
    socket.on('error', (error) => {
      for (const call of this.waiting.splice(0)) call.reject(error);
    });
  }

  static toPort(port: number): RawConnection {
    return new RawConnection(connect({ port, host: '127.0.0.1', noDelay: true }));
  }

  send(argv: readonly Buffer[]): Promise<Buffer> {
    return new Promise((resolve, reject) => {
      if (this.socket.errored !== null) throw this.socket.errored;
      this.waiting.push({ resolve, reject });
      this.socket.write(RedisClient.encode(argv.map((arg) => arg.toString('latin1'))), 'latin1');
    });
  }

  close(): void {
    this.socket.destroy();
  }
}
