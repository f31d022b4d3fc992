/**
 * A mutant workspace is a copy of the compiled project, in which one file at a time is replaced by
 * a mutated version.
 */
import { cpSync, copyFileSync, mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import ts from 'typescript';
import { projectRoot } from '../project-root.js';
import { readMutatedSource, type Mutant } from './mutant.js';

const workspacesDirectory = join(projectRoot, '.build/mutants');

/** These options strip the types from a single file, as the build does, and change nothing else. */
const compilerOptions: ts.CompilerOptions = {
  target: ts.ScriptTarget.ES2023,
  module: ts.ModuleKind.ESNext,
  verbatimModuleSyntax: true,
  useDefineForClassFields: false,
};

/** Compiles the mutated source file to JavaScript. Throws if the mutation causes a syntax error. */
export function compileMutant(mutant: Mutant): string {
  const { outputText, diagnostics = [] } = ts.transpileModule(readMutatedSource(mutant), {
    compilerOptions,
    fileName: mutant.file,
    reportDiagnostics: true,
  });
  const [problem] = diagnostics;
  if (problem !== undefined)
    throw new Error(
      `mutant ${mutant.name}: ${ts.flattenDiagnosticMessageText(problem.messageText, ' ')}`,
    );
  return outputText;
}

export class MutantWorkspace {
  readonly folder: string;

  /**
   * Copies the build output from `dist/`, which is never modified. The bundles of the node and
   * the CLI are left out, because they would run instead of the mutated file.
   */
  constructor(number: number) {
    this.folder = join(workspacesDirectory, String(number));
    rmSync(this.folder, { recursive: true, force: true });
    mkdirSync(this.folder, { recursive: true });
    cpSync(join(projectRoot, 'dist'), join(this.folder, 'dist'), {
      recursive: true,
      filter: (path) => !/\.(map|d\.ts|tsbuildinfo|bundle\.(js|cache))$/.test(path),
    });
  }

  /** Installs the mutant, runs `work`, and then restores the original file. */
  async runWithMutant<T>(mutant: Mutant, work: () => Promise<T>): Promise<T> {
    const script = mutant.file.replace(/\.ts$/, '.js');
    writeFileSync(join(this.folder, 'dist', script), compileMutant(mutant));
    try {
      return await work();
    } finally {
      copyFileSync(join(projectRoot, 'dist', script), join(this.folder, 'dist', script));
    }
  }

  remove(): void {
    rmSync(this.folder, { recursive: true, force: true });
  }
}
