/**
 * A write barrier: temporarily stops a leader from appending commands.
 *
 * Invariant: deferred commands are proposed in their original order when the barrier ends. For
 * example, a put that arrives while a backup opens its snapshots is delayed, not rejected.
 */
export class WriteBarrier {
  /**
   * Resolves with true once the whole log is applied here, or with false if the barrier ends first.
   */
  readonly applied: Promise<boolean>;
  private settle: (isApplied: boolean) => void = () => undefined;
  private readonly deferred: (() => void)[] = [];
  private bytes = 0;
  private readonly bytesMax: number;
  private readonly onEnd: () => void;
  private hasEnded = false;

  /** `bytesMax` limits the total size of the deferred commands. */
  constructor(bytesMax: number, onEnd: () => void) {
    this.bytesMax = bytesMax;
    this.onEnd = onEnd;
    this.applied = new Promise((resolve) => {
      this.settle = resolve;
    });
  }

  /**
   * True until the barrier ends. While it is true, this leader has appended no command since the
   * barrier was opened.
   */
  get isActive(): boolean {
    return !this.hasEnded;
  }

  get length(): number {
    return this.deferred.length;
  }

  /** Queues `run` until the barrier ends. Returns false if the queue is full. */
  defer(run: () => void, bytes: number): boolean {
    if (this.bytes > 0 && this.bytes + bytes > this.bytesMax) return false;
    this.bytes += bytes;
    this.deferred.push(run);
    return true;
  }

  /** Reports that all entries from before the barrier are applied, which resolves `applied`. */
  markApplied(): void {
    this.settle(true);
  }

  /** Lifts the barrier and proposes the deferred commands in order. */
  end(): void {
    if (this.hasEnded) return;
    this.hasEnded = true;
    this.settle(false);
    this.onEnd();
    for (const run of this.deferred.splice(0)) run();
  }
}
