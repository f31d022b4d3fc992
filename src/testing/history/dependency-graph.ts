/** A directed graph of "must come before" edges. A cycle proves that no serial order exists. */

export interface Dependency {
  readonly from: number;
  readonly to: number;
  /** Says why `from` must come first. */
  readonly reason: string;
}

export class DependencyGraph {
  private readonly edges: Dependency[][] = [];

  /** Adds an edge, unless it leads from a node to itself. */
  add(from: number, to: number, reason: string): void {
    if (from !== to) (this.edges[from] ??= []).push({ from, to, reason });
  }

  /** Returns the edges of a short cycle, or undefined if there is no cycle. */
  findCycle(): readonly Dependency[] | undefined {
    const start = this.findNodeOnCycle();
    if (start === undefined) return undefined;
    // This is a breadth-first search, because the loop also visits the entries that it adds.
    const reachedBy = new Map<number, Dependency | undefined>([[start, undefined]]);
    for (const node of reachedBy.keys())
      for (const edge of this.edges[node] ?? []) {
        if (edge.to === start) return tracePath(edge, reachedBy);
        if (!reachedBy.has(edge.to)) reachedBy.set(edge.to, edge);
      }
    throw new Error('a node on a cycle does not reach itself');
  }

  /** Searches depth-first with its own stack, because a path may have a million nodes. */
  private findNodeOnCycle(): number | undefined {
    const states = new Map<number, 'onPath' | 'done'>();
    for (const root of this.edges.keys()) {
      const path = states.has(root) ? [] : [{ node: root, nextEdge: 0 }];
      for (let top = path.at(-1); top !== undefined; top = path.at(-1)) {
        const to = this.edges[top.node]?.[top.nextEdge++]?.to;
        states.set(top.node, to === undefined ? 'done' : 'onPath');
        if (to === undefined) path.pop();
        else if (states.get(to) === 'onPath') return to;
        else if (!states.has(to)) path.push({ node: to, nextEdge: 0 });
      }
    }
    return undefined;
  }
}

function tracePath(
  last: Dependency,
  reachedBy: ReadonlyMap<number, Dependency | undefined>,
): readonly Dependency[] {
  const path: Dependency[] = [];
  for (let edge: Dependency | undefined = last; edge; edge = reachedBy.get(edge.from))
    path.push(edge);
  return path.reverse();
}
