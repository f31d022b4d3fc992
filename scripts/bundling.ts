/** The esbuild plugins and output steps that the bundling scripts share. */
import { readdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { basename, dirname, join, relative, sep } from 'node:path';
import type { Metafile, Plugin } from 'esbuild';
import { projectRoot } from './project-root.js';

/** Returns the specifier by which a module in `directory` imports `path`. */
export function formatSpecifier(directory: string, path: string): string {
  return `./${relative(directory, path).replaceAll(sep, '/')}`;
}

/** Keeps `import.meta` pointing at each module's own file. Modules locate assets and jobs with it. */
export function keepModuleLocations(bundleDirectory: string, format: 'esm' | 'cjs'): Plugin {
  const bundleUrl =
    format === 'esm' ? 'import.meta.url' : 'urlConversions.pathToFileURL(__filename)';
  const locate = (file: string): string =>
    `new URL('${formatSpecifier(bundleDirectory, file)}', ${bundleUrl})`;
  return {
    name: 'keep-module-locations',
    setup: (bundler) => {
      bundler.onLoad({ filter: /\.js$/ }, ({ path }) => {
        const replacements: Readonly<Record<string, string>> = {
          url: `${locate(path)}.href`,
          filename: `urlConversions.fileURLToPath(${locate(path)})`,
          dirname: `urlConversions.fileURLToPath(${locate(dirname(path))})`,
        };
        const source = readFileSync(path, 'utf8');
        const code = source.replace(/import\.meta\.(\w+)/g, (text, property: string) => {
          const replacement = replacements[property];
          if (replacement === undefined) throw new Error(`${path}: ${text} cannot be bundled`);
          return replacement;
        });
        if (code === source) return undefined;
        return { contents: `${code}\nimport * as urlConversions from 'node:url';` };
      });
    },
  };
}

/** Makes `require(name)` load generated code if the name matches, because an ES module cannot call `require`. */
export function replaceRequires(filter: RegExp, generate: (name: string) => string): Plugin {
  const namespace = 'replaced-require';
  return {
    name: namespace,
    setup: (bundler) => {
      bundler.onResolve({ filter }, ({ path, kind }) =>
        kind === 'require-call' ? { path, namespace } : undefined,
      );
      bundler.onLoad({ filter, namespace }, ({ path }) => ({ contents: generate(path) }));
    },
  };
}

/** Returns the name and license of each library that has files in a bundle. */
export function collectLicenses(bundledFiles: readonly string[]): string {
  const libraries = bundledFiles.flatMap(
    (path) => /^.*node_modules\/(?:@[^/]+\/)?[^/]+/.exec(path) ?? [],
  );
  const texts = [...new Set(libraries)].sort().map((library) => {
    const directory = join(projectRoot, library);
    const file = readdirSync(directory).find((name) => /^licen[cs]e/i.test(name));
    if (file === undefined) throw new Error(`${library} is bundled, but has no license file`);
    return `${basename(library)}\n\n${readFileSync(join(directory, file), 'utf8')}`;
  });
  return texts.join('\n\n');
}

/** Returns the licenses of a bundle as a comment that other bundlers preserve. */
export function formatLicenses({ inputs }: Metafile): string {
  const licenses = collectLicenses(Object.keys(inputs));
  return licenses && `/*! ${licenses}*/\n`;
}

/** Replaces a file atomically, because a starting process may be reading it. */
export function replaceFile(path: string, content: string | Uint8Array): void {
  const unfinishedPath = `${path}.${process.pid}`;
  writeFileSync(unfinishedPath, content);
  renameSync(unfinishedPath, path);
}
