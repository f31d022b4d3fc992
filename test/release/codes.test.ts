import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { projectRoot } from '../../scripts/project-root.js';
import { codesNow, type Codes } from './codes.js';

/** The recorded encodings. REWRITE=1 adds missing entries, and never changes existing ones. */
const file = join(projectRoot, 'test/data/codes.json');

describe('D16: the stored formats of earlier releases', () => {
  it('are still encoded exactly as recorded, so that an upgrade cannot change the meaning of stored data', () => {
    const now = codesNow();
    const stored: Codes = JSON.parse(readFileSync(file, 'utf8'));
    if (process.env['REWRITE'] !== undefined)
      writeFileSync(file, `${JSON.stringify({ ...now, ...stored }, undefined, 2)}\n`);
    expect(now).to.deep.equal(stored);
  });
});
