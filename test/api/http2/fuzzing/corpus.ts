/** The inputs that are worth keeping. A file has one input a line, in base64. */
import { readFileSync, writeFileSync } from 'node:fs';
import { withoutCount, type Feature } from './block-coverage.js';

/** From the project's root. */
export const corpusPath = 'test/data/http2-corpus.txt';

export function readInputs(file: string): Buffer[] {
  const lines = readFileSync(file, 'utf8')
    .split('\n')
    .filter((line) => line !== '');
  return lines.map((line) => Buffer.from(line, 'base64'));
}

export function writeInputs(file: string, inputs: readonly Buffer[]): void {
  writeFileSync(
    file,
    inputs
      .map((input) => `${input.toString('base64')}\n`)
      .sort()
      .join(''),
  );
}

interface Entry {
  readonly input: Buffer;
  readonly features: readonly Feature[];
}

/** Keeps the shortest input for each feature. */
export class Corpus {
  inputs: readonly Buffer[] = [];
  private readonly shortest = new Map<Feature, Entry>();

  get featureCount(): number {
    return this.shortest.size;
  }

  offer(input: Buffer, features: readonly Feature[]): void {
    const won = features.filter(
      (feature) => input.length < (this.shortest.get(feature)?.input.length ?? Infinity),
    );
    if (won.length === 0) return;
    const entry = { input, features };
    for (const feature of won) this.shortest.set(feature, entry);
    this.inputs = [...new Set(this.shortest.values())].map((each) => each.input);
  }

  /** Returns few inputs that together run and skip the same blocks as all do, however often. */
  essence(): Buffer[] {
    const seen = new Set<string>();
    const entries = [...new Set(this.shortest.values())].sort(
      (a, b) => a.input.length - b.input.length,
    );
    return entries.flatMap(({ input, features }) => {
      const before = seen.size;
      for (const feature of features) seen.add(withoutCount(feature));
      return seen.size > before ? [input] : [];
    });
  }
}
