/** Extracts the runnable examples of README.md, together with the output that the page promises. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../../../scripts/project-root.js';

export interface Example {
  readonly code: string;
  readonly output: string;
}

function readBlock(language: string): string {
  const page = readFileSync(join(projectRoot, 'README.md'), 'utf8');
  const [, block] = new RegExp(`^\`\`\`${language}\\n([^]*?)^\`\`\``, 'm').exec(page) ?? [];
  if (block === undefined) throw new Error(`README.md has no ${language} example`);
  return block;
}

/** Splits the terminal session into its commands, which start with "$ ", and their output. */
export function readShellExample(redisPort: number): Example {
  const block = readBlock('console').replaceAll('-p 7403', `-p ${redisPort}`);
  const commands = [...block.matchAll(/^\$ (.*)$/gm)].map(([, command = '']) => command);
  return { code: commands.join('\n'), output: block.replace(/^\$ .*\n/gm, '') };
}

/** Returns the TypeScript example. The comment after each `console.log` is its expected output. */
export function readProgramExample(): Example {
  const code = readBlock('ts');
  const lines = [...code.matchAll(/^console\.log\(.*\/\/ (.*)$/gm)];
  return { code, output: lines.map(([, line = '']) => `${line}\n`).join('') };
}
