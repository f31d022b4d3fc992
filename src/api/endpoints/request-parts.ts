/**
 * Counts what the tiny pieces of a connection's unfinished requests cost. Larger pieces are bounded by the limits of
 * a request and of the calls in flight, which a client may use in full: it sends its requests interleaved.
 */

/** What each piece costs beyond its bytes: a request may come in pieces of one byte. */
const pieceBytes = 256;

export class RequestParts {
  readonly bytesMax: number;
  bytes = 0;

  constructor(bytesMax: number) {
    this.bytesMax = bytesMax;
  }

  get isOver(): boolean {
    return this.bytes > this.bytesMax;
  }

  /** A piece of so many bytes is kept. Returns what it costs, to be given back when it is not any more. */
  keep(length: number): number {
    const cost = length < pieceBytes ? length + pieceBytes : 0;
    this.bytes += cost;
    return cost;
  }

  giveBack(cost: number): void {
    this.bytes -= cost;
  }
}
