import { expect } from 'chai';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import ts from 'typescript';
import { projectRoot } from '../../scripts/project-root.js';
import { releaseCommits } from './released-versions.js';

/** The files whose types the client library of 0.3.0 exports. */
const releasedFiles = ['messages', 'status-messages', 'coordination-messages'];

/** Returns a statement that compiles only if today's type can take the place of the released one. */
function renderCheck(name: string): string {
  const [before, now] = [`released.${name}`, `today.${name}`];
  return `export const check${name} = (a: ${before}, b: ${now}, key: keyof ${before}): [${now}, ${before}, keyof ${now}] => [a, b, key];`;
}

describe('the generated message types', () => {
  it('let a program for 0.3.0 build and read every message as before', () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-types-'));
    try {
      const names = releasedFiles.flatMap((file) => {
        const object = `${releaseCommits['0.3.0']}:proto/${file}.ts`;
        const text = execFileSync('git', ['show', object], { cwd: projectRoot, encoding: 'utf8' });
        writeFileSync(join(directory, `${file}.ts`), text);
        return text.match(/(?<=^export interface )\w+/gm) ?? [];
      });
      expect(names).to.include.members(['PutRequest', 'GroupStatusMessage', 'RangeReply']);
      const files = {
        today: readFileSync(join(projectRoot, 'dist/proto/messages.d.ts'), 'utf8'),
        released: releasedFiles.map((file) => `export type * from './${file}.js';`).join('\n'),
        program: [
          "import type * as released from './released.js';",
          "import type * as today from './today.js';",
          ...names.map(renderCheck),
        ].join('\n'),
      };
      for (const [name, text] of Object.entries(files))
        writeFileSync(join(directory, `${name}.ts`), text);
      const options = {
        strict: true,
        exactOptionalPropertyTypes: true,
        lib: ['lib.es5.d.ts'],
        types: [],
      };
      const errors = ts
        .getPreEmitDiagnostics(ts.createProgram([join(directory, 'program.ts')], options))
        .map(({ messageText }) => ts.flattenDiagnosticMessageText(messageText, '\n'));
      expect(errors, 'see scripts/protos/type-shapes.ts').to.deep.equal([]);
    } finally {
      rmSync(directory, { recursive: true });
    }
  });
});
