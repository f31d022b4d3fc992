/**
 * Checks real-time order, as linearizability defines it: a request that has been answered precedes
 * every request that is sent afterwards. A counter serves as the clock, so speed does not matter.
 */

/** An interval holds the counter's values when a request was sent and when it was answered. */
interface Interval {
  readonly sentAt: number;
  readonly repliedAt: number;
}

export interface Operation extends Interval {
  readonly name: string;
}

export class History {
  private readonly examplesByFault = new Map<string, string[]>();
  private now = 0;

  /** Runs a request, and notes when it began and ended. */
  async time<T>(request: () => Promise<T>): Promise<Interval & { readonly result: T }> {
    const sentAt = this.now++;
    const result = await request();
    return { result, sentAt, repliedAt: this.now++ };
  }

  /** Notes a fault. The run continues, so that its result names every broken guarantee. */
  report(fault: string, example: string): void {
    this.examplesByFault.set(fault, [...(this.examplesByFault.get(fault) ?? []), example]);
  }

  /** Reports each operation that took effect after one that was sent only after its reply. */
  checkRealTimeOrder(fault: string, inOrderOfEffect: readonly Operation[]): void {
    let latest: Operation | undefined;
    for (const operation of inOrderOfEffect) {
      if (latest === undefined || operation.sentAt > latest.sentAt) latest = operation;
      if (operation.repliedAt < latest.sentAt)
        this.report(fault, `${latest.name} before ${operation.name}`);
    }
  }

  /** Reports each expected name that does not occur exactly once, and each unexpected name. */
  checkEachOnce(fault: string, expected: readonly string[], actual: readonly string[]): void {
    const awaited = new Set(expected);
    for (const name of actual) if (!awaited.delete(name)) this.report(fault, `${name} is surplus`);
    for (const name of awaited) this.report(fault, `${name} is missing`);
  }

  listFaults(): readonly string[] {
    return [...this.examplesByFault]
      .map(([fault, examples]) => `${fault} (${examples.length} times, first: ${examples[0]})`)
      .sort();
  }
}
