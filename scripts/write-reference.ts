/** `npm run docs`: regenerates the generated pages and tables of the manual. */
import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { projectRoot } from './project-root.js';
import { referencePages } from './reference/pages.js';

for (const [page, render] of referencePages) {
  const path = join(projectRoot, page);
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, await render());
  console.log(`wrote ${page}`);
}
