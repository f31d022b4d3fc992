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
  private resolveApplied: (isApplied: boolean) => void = () => undefined;
  private readonly deferredCommands: (() => void)[] = [];
  deferredBytes = 0;
  private readonly deferredBytesMax: number;
  private readonly onEnd: () => void;
  private hasEnded = false;

  /** `bytesMax` limits the total size of the deferred commands. */
  constructor(bytesMax: number, onEnd: () => void) {
    this.deferredBytesMax = bytesMax;
    this.onEnd = onEnd;
    this.applied = new Promise((resolve) => {
      this.resolveApplied = resolve;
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
    return this.deferredCommands.length;
  }

  /** Queues `run` until the barrier ends. Returns false if the queue is full. */
  defer(run: () => void, bytes: number): boolean {
    if (this.deferredBytes > 0 && this.deferredBytes + bytes > this.deferredBytesMax) return false;
    this.deferredBytes += bytes;
    this.deferredCommands.push(run);
    return true;
  }

  /** Reports that all entries from before the barrier are applied, which resolves `applied`. */
  markApplied(): void {
    this.resolveApplied(true);
  }

  /** Lifts the barrier and proposes the deferred commands in order. */
  end(): void {
    if (this.hasEnded) return;
    this.hasEnded = true;
    this.resolveApplied(false);
    this.onEnd();
    for (const run of this.deferredCommands.splice(0)) run();
  }
}
