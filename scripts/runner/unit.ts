/** A unit is the smallest thing that the runner starts, records and resumes: a test file, or one run of a program. */

export type Environment = Readonly<Record<string, string>>;

export interface NodeInstallation {
  /** This directory has the program `node`, and comes first on the unit's PATH. */
  readonly directory: string;
  readonly version: string;
}

interface UnitBase {
  /** The name is unique within its suite. */
  readonly name: string;
  readonly environment: Environment;
  /** The unit runs on this Node.js, in place of the runner's own. */
  readonly node?: NodeInstallation;
  /** If true, no other unit runs at the same time. */
  readonly needsWholeMachine?: boolean;
}

export interface TestUnit extends UnitBase {
  readonly kind: 'tests';
  /** The path of the compiled test file. */
  readonly path: string;
  /** Only the tests whose full titles match this regular expression run. */
  readonly titles?: string;
}

export interface ProgramUnit extends UnitBase {
  readonly kind: 'program';
  readonly command: readonly [string, ...string[]];
}

export type Unit = TestUnit | ProgramUnit;

/** How a unit has ended. */
export interface Outcome {
  readonly code: number;
  /** Standard output and standard error, interleaved. */
  readonly output: string;
  /** User plus system time, including that of the processes which the unit has started. */
  readonly cpuSeconds: number;
}

/** A pattern is the name of a unit, or a directory of such names: `raft/log`, `raft/` or `raft`. */
export function matchesName(pattern: string, name: string): boolean {
  return name === pattern || name.startsWith(pattern.endsWith('/') ? pattern : `${pattern}/`);
}
