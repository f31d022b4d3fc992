/**
 * A loopback TCP proxy between a client and a node, which can add latency, limit bandwidth and
 * silently drop connections.
 */
import { connect, createServer, type AddressInfo, type Server, type Socket } from 'node:net';
import { systemClock, type Clock } from '../../src/runtime/clock.js';

export interface LineOptions {
  /** The address to forward to, as host:port. */
  readonly target: string;
  /** Delay in each direction, in milliseconds. */
  readonly delayMs?: number;
  /** Bandwidth from the target, shared by all connections. */
  readonly bytesPerSecond?: number;
  /** Bandwidth towards the target. */
  readonly upBytesPerSecond?: number;
  /** The clock that delays and bandwidths refer to. Defaults to the system clock. */
  readonly clock?: Clock;
}

export class Line {
  private readonly server: Server;
  private readonly options: LineOptions;
  private readonly clock: Clock;
  private readonly sockets = new Set<Socket>();
  /** Sockets of black-holed connections, which forward neither data nor a close. */
  private readonly dead = new Set<Socket>();
  private readonly busyUntilMs = { up: 0, down: 0 };

  private constructor(options: LineOptions) {
    this.options = options;
    this.clock = options.clock ?? systemClock;
    this.server = createServer((near) => {
      this.join(near);
    });
  }

  static async open(options: LineOptions): Promise<Line> {
    const line = new Line(options);
    await new Promise<void>((resolve) => line.server.listen(0, '127.0.0.1', resolve));
    return line;
  }

  get endpoint(): string {
    return `127.0.0.1:${(this.server.address() as AddressInfo).port}`;
  }

  /**
   * Black-holes the current connections, like a NAT that has lost its state. New connections still
   * work.
   */
  forgetConnections(): void {
    for (const socket of this.sockets) this.dead.add(socket);
  }

  async close(): Promise<void> {
    for (const socket of this.sockets) socket.destroy();
    await new Promise((resolve) => this.server.close(resolve));
  }

  private join(near: Socket): void {
    const { target, bytesPerSecond = Infinity, upBytesPerSecond = Infinity } = this.options;
    const [host = '', port = ''] = target.split(':');
    const far = connect(Number(port), host);
    this.carry(near, far, (length) => this.occupy('up', (length / upBytesPerSecond) * 1000));
    this.carry(far, near, (length) => this.occupy('down', (length / bytesPerSecond) * 1000));
  }

  /**
   * Forwards data in one direction. `waitMs` gives each chunk's delay in addition to the latency.
   */
  private carry(from: Socket, to: Socket, waitMs: (length: number) => number): void {
    const { delayMs = 0 } = this.options;
    /**
     * Chunks in flight. A queue preserves their order, because timers due at the same time may fire
     * in any order.
     */
    const onTheWay: { readonly dueMs: number; readonly arrive: () => void }[] = [];
    const deliver = (): void => {
      for (let [next] = onTheWay; next !== undefined; [next] = onTheWay) {
        const leftMs = next.dueMs - this.clock.monotonicMs();
        if (leftMs > 0) {
          this.clock.after(leftMs, deliver);
          return;
        }
        onTheWay.shift();
        if (!this.dead.has(from) && !to.destroyed) next.arrive();
      }
    };
    const send = (length: number, arrive: () => void): void => {
      onTheWay.push({ dueMs: this.clock.monotonicMs() + delayMs + waitMs(length), arrive });
      if (onTheWay.length === 1) deliver();
    };
    this.sockets.add(from);
    from.on('data', (bytes: Buffer) => {
      send(bytes.byteLength, () => to.write(bytes));
    });
    from.on('error', () => undefined);
    from.on('close', () => {
      this.sockets.delete(from);
      send(0, () => to.destroy());
    });
  }

  /**
   * Reserves `ms` of transmission time after the data already queued, and returns the delay until
   * it completes.
   */
  private occupy(direction: 'up' | 'down', ms: number): number {
    const nowMs = this.clock.monotonicMs();
    this.busyUntilMs[direction] = Math.max(this.busyUntilMs[direction], nowMs) + ms;
    return this.busyUntilMs[direction] - nowMs;
  }
}
