/** A set of names that also finds its nth name in constant time, for random picks. */
export class IndexedSet {
  private readonly names: string[] = [];
  private readonly indexByName = new Map<string, number>();

  get size(): number {
    return this.names.length;
  }

  at(index: number): string | undefined {
    return this.names[index];
  }

  add(name: string): void {
    if (!this.indexByName.has(name)) this.indexByName.set(name, this.names.push(name) - 1);
  }

  /** Removes a name, and moves the last one into its place. */
  delete(name: string): void {
    const index = this.indexByName.get(name);
    if (index === undefined) return;
    this.indexByName.delete(name);
    const last = this.names.pop();
    if (last === undefined || last === name) return;
    this.names[index] = last;
    this.indexByName.set(last, index);
  }
}
