import { expect } from 'chai';
import { readCgroupMemoryLimit } from '../../src/config/cgroup.js';
import { loadConfig, type Config } from '../../src/config/config.js';
import {
  findPlatformProblem,
  findVersionProblem,
  type HostPlatform,
} from '../../src/config/host-platform.js';
import { listMemoryWarnings, resolveInstanceCount } from '../../src/config/resources.js';

describe('the memory limit of a cgroup', () => {
  const version2 = '30 25 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate';
  const version1 = (root: string): string =>
    `37 36 0:33 / /cg/cpu rw - cgroup cgroup rw,cpu\n40 36 0:36 ${root} /cg/memory ro - cgroup cgroup rw,memory`;
  const cases: readonly (readonly [string, string, string, Record<string, string>, number])[] = [
    ['a container', '0::/', version2, { '/cg/memory.max': '500\n' }, 500],
    ['no limit', '0::/a', version2, { '/cg/a/memory.max': 'max\n' }, Infinity],
    [
      'a parent',
      '0::/a/b',
      version2,
      { '/cg/a/b/memory.max': '900', '/cg/a/memory.max': '700' },
      700,
    ],
    [
      'memory.high',
      '0::/a',
      version2,
      { '/cg/a/memory.max': '900', '/cg/a/memory.high': '800' },
      800,
    ],
    [
      'a parent in version 1',
      '4:memory:/a/b\n0::/',
      `${version1('/')}\n${version2}`,
      {
        '/cg/memory/a/b/memory.limit_in_bytes': '9223372036854771712',
        '/cg/memory/a/memory.limit_in_bytes': '600',
      },
      600,
    ],
    [
      'a partly mounted hierarchy',
      '4:memory:/docker/x/inner',
      version1('/docker/x'),
      { '/cg/memory/inner/memory.limit_in_bytes': '300' },
      300,
    ],
    ['a system without cgroups', '', '', {}, Infinity],
  ];
  for (const [title, groups, mounts, limits, expected] of cases)
    it(`is right for ${title}`, () => {
      const files = new Map(Object.entries(limits));
      files.set('/proc/self/cgroup', groups).set('/proc/self/mountinfo', mounts);
      expect(readCgroupMemoryLimit((path) => files.get(path) ?? '')).to.equal(expected);
    });
});

describe('--engine-memory-mib auto', () => {
  const required = { clusterId: 'c', dataDirectory: 'd', join: 'q0', engineMemoryMib: 'auto' };
  const load = (memoryMib: number, flags: object = {}): Config =>
    loadConfig(
      { flags: { ...required, ...flags }, environment: {}, file: undefined },
      { cores: 64, memoryMib },
    );

  it("takes a quarter of each instance's memory", () => {
    expect(load(8192).engineMemoryMib).to.equal(2048);
    expect(load(8192, { instances: 4 }).engineMemoryMib).to.equal(512);
    expect(load(16).engineMemoryMib).to.equal(8);
  });

  it('leaves room for every instance that --instances auto starts', () => {
    for (let memoryMib = 615; memoryMib < 50_000; memoryMib += 205) {
      const [config, machine] = [load(memoryMib, { instances: 'auto' }), { cores: 64, memoryMib }];
      expect(listMemoryWarnings(config, machine)).to.deep.equal([]);
      const count = resolveInstanceCount(config, machine);
      expect(config.engineMemoryMib).to.equal(Math.floor(memoryMib / count / 4));
    }
  });

  it('warns if the limit is below the need of a busy node', () => {
    const [warning] = listMemoryWarnings(load(512), { cores: 1, memoryMib: 512 });
    expect(warning).to.contain('needs about 576 MiB').and.contain('limited to 512 MiB');
  });
});

describe('the platform check', () => {
  const supported: HostPlatform = {
    target: 'linux x64',
    glibc: '2.34',
    cpuFlags: ['sse2', 'avx2', 'bmi2'],
    isBindingInstalled: true,
    isBindingCompiled: false,
  };

  it('accepts the platforms of the prebuilt binding', () => {
    const macOs = { target: 'darwin arm64', glibc: undefined, cpuFlags: undefined };
    for (const change of [{}, { glibc: '2.100' }, { glibc: '3.0' }, { cpuFlags: undefined }, macOs])
      expect(findPlatformProblem({ ...supported, ...change })).to.equal(undefined);
  });

  it('accepts any platform with a compiled binding', () => {
    for (const change of [{ target: 'linux arm64' }, { cpuFlags: [] }, { glibc: undefined }])
      expect(findPlatformProblem({ ...supported, ...change, isBindingCompiled: true })).to.equal(
        undefined,
      );
  });

  it('D357: accepts only the tested releases of RocksDB, with any patch level', () => {
    for (const version of ['9.7.4', '9.10.0', '9.10.2'])
      expect(findVersionProblem(version)).to.equal(undefined);
    for (const version of ['7.8.3', '9.1.0', '9.8.4', '9.11.1', '9.100.0', '10.7.0'])
      expect(findVersionProblem(version)).to.contain(`has RocksDB ${version}`);
  });

  for (const [change, words] of [
    [{ target: 'linux arm64' }, 'is for linux arm64: run "quorate compile-binding"'],
    [{ target: 'linux arm64', isBindingInstalled: false }, '--ignore-scripts, and then run'],
    [{ cpuFlags: [] }, 'otherwise run "quorate compile-binding"'],
    [{ target: 'win32 x64' }, 'is for win32 x64: use a Linux container'],
    [{ glibc: undefined }, 'musl'],
    [{ glibc: '2.4' }, 'this system has 2.4'],
    [{ cpuFlags: ['avx', 'bmi1'] }, 'lacks AVX2 and BMI2'],
    [{ isBindingInstalled: false }, '--include=optional'],
  ] as const)
    it(`explains a mismatch with "${words}"`, () => {
      expect(findPlatformProblem({ ...supported, ...change })).to.contain(words);
    });
});
