/**
 * Defines a mutant: a small bug injected into one source file, and the checks that must catch it.
 * The bug is a text replacement that is compiled into a copy of `dist/`, so production code needs
 * no test switches.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../project-root.js';

/** A check that runs mocha test files. */
export interface TestCheck {
  readonly kind: 'tests';
  /** Paths of the test files, relative to `test/` and without `.test.ts`. */
  readonly files: readonly string[];
  /** Pattern for mocha's --grep, or undefined to run all tests in the files. */
  readonly titles: string | undefined;
}

/**
 * A check that runs the Raft core simulator with `seeds` consecutive seeds, starting at `seedFrom`.
 */
export interface SimCheck {
  readonly kind: 'sim';
  readonly seeds: number;
  readonly seedFrom: number;
}

export type Check = TestCheck | SimCheck;

/** The section of .build/mutants.md that lists a mutant. `--only` accepts these names too. */
export type MutantSection = 'raft' | 'storage' | 'service';

interface Mutation {
  /** The mutant's name in kebab-case, as used by `--only` and in .build/mutants.md. */
  readonly name: string;
  /**
   * Describes the wrong behaviour in one sentence, and cites the rule or Raft paper section that it
   * violates.
   */
  readonly breaks: string;
  /** Path of the source file to mutate, relative to the project root. */
  readonly file: string;
  /**
   * The source text to replace. It must occur exactly once in the file; otherwise the mutant needs
   * updating.
   */
  readonly find: string;
  /** The buggy text that replaces `find`. */
  readonly replace: string;
}

export type Mutant = Mutation & {
  readonly section: MutantSection;
  /** The checks to run against the mutant. The fastest one that catches it comes first. */
  readonly checks: readonly Check[];
  /**
   * For an equivalent mutant, the reason why no check can detect it. If absent, a check must catch
   * the mutant.
   */
  readonly equivalent?: string;
};

/**
 * Creates a check that runs test files. If `titles` is given, only tests that match it run (mocha's
 * --grep).
 */
export function tests(files: string | readonly string[], titles?: string): TestCheck {
  return { kind: 'tests', files: typeof files === 'string' ? [files] : files, titles };
}

/** Creates a check that runs the Raft core simulator with the given number of seeds. */
export function sim(seeds: number, seedFrom = 1): SimCheck {
  return { kind: 'sim', seeds, seedFrom };
}

/**
 * Returns the source file's text with the mutation applied. Throws unless `find` occurs exactly
 * once.
 */
export function readMutatedSource({ name, file, find, replace }: Mutation): string {
  const text = readFileSync(join(projectRoot, file), 'utf8');
  const first = text.indexOf(find);
  if (first < 0) throw new Error(`mutant ${name}: its text is not in ${file} any more`);
  if (text.indexOf(find, first + 1) >= 0)
    throw new Error(`mutant ${name}: its text stands more than once in ${file}`);
  if (find === replace) throw new Error(`mutant ${name} changes nothing`);
  return text.slice(0, first) + replace + text.slice(first + find.length);
}
