/** Finds the type declarations of a bundle, and converts them for CommonJS. */
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { replaceFile } from './bundling.js';
import { projectRoot } from './project-root.js';

const relativeImportPattern = /(?<=(?:from |import[ (])['"])(\.[^'"]+)\.js(?=['"])/g;

const readDeclarations = (module: string): string =>
  readFileSync(join(projectRoot, `${module}.d.ts`), 'utf8');

/** Lists the modules whose declarations `entry` needs. Paths start at the project root, and have no extension. */
export function listDeclaredModules(entry: string): readonly string[] {
  const modules = new Set([entry]);
  // The iterator of a Set also visits the elements that the loop adds.
  for (const module of modules)
    for (const [, path = ''] of readDeclarations(module).matchAll(relativeImportPattern))
      modules.add(join(dirname(module), path));
  return [...modules];
}

/** Writes a .d.cts beside each .d.ts. With `module: node16`, TypeScript lets CommonJS import only the former. */
export function writeCommonJsDeclarations(entry: string): void {
  for (const module of listDeclaredModules(entry))
    replaceFile(
      join(projectRoot, `${module}.d.cts`),
      readDeclarations(module).replace(relativeImportPattern, '$1.cjs'),
    );
}
