/** Renders the Helm chart, and translates its pods into arguments of `podman run`, as a kubelet would. */
import { loadAll } from 'js-yaml';
import { imageRepository } from '../../../scripts/system/cache.js';
import { chartDirectory, execute } from '../../processes/deploy/deploy-files.js';

export const serviceDomain = 'default.svc.cluster.local';

export interface PodVolume {
  readonly name: string;
  readonly secret?: { readonly secretName: string; readonly defaultMode: number };
  readonly persistentVolumeClaim?: { readonly claimName: string };
}

interface Container {
  readonly image: string;
  readonly args: readonly string[];
  readonly env: readonly {
    readonly name: string;
    readonly value?: string;
    readonly valueFrom?: { readonly fieldRef: { readonly fieldPath: string } };
  }[];
  readonly ports?: readonly { readonly name: string; readonly containerPort: number }[];
  readonly readinessProbe?: HttpProbe;
  readonly livenessProbe?: HttpProbe;
  readonly resources: { readonly limits: { readonly memory: string } };
  readonly securityContext: {
    readonly readOnlyRootFilesystem: boolean;
    readonly allowPrivilegeEscalation: boolean;
    readonly capabilities: { readonly drop: readonly string[] };
  };
  readonly volumeMounts: readonly {
    readonly name: string;
    readonly mountPath: string;
    readonly readOnly?: boolean;
  }[];
}

interface HttpProbe {
  readonly httpGet: { readonly path: string; readonly port: string; readonly scheme: string };
}

interface PodSpec {
  readonly containers: readonly [Container];
  readonly volumes?: readonly PodVolume[];
  readonly terminationGracePeriodSeconds?: number;
  readonly securityContext: Readonly<Record<'runAsUser' | 'runAsGroup' | 'fsGroup', number>>;
}

interface Controller {
  readonly kind: string;
  readonly metadata: { readonly name: string };
  readonly spec: {
    readonly replicas?: number;
    readonly serviceName?: string;
    readonly template?: { readonly spec: PodSpec };
    readonly volumeClaimTemplates?: readonly { readonly metadata: { readonly name: string } }[];
  };
}

export interface Pod {
  /** The kind of the pod's controller: StatefulSet, Deployment or Job. */
  readonly kind: string;
  readonly name: string;
  /** Only the pods of a StatefulSet have a name in DNS. */
  readonly host: string | undefined;
  /** Each pod is alone in a zone, so a client can choose the pod that serves its reads. */
  readonly zone: string;
  readonly spec: PodSpec;
  /** The volumes of the pod's template, and the claims that its StatefulSet adds. */
  readonly volumes: readonly PodVolume[];
}

function listPods({ kind, metadata, spec }: Controller): readonly Pod[] {
  const { template, replicas = 1, serviceName, volumeClaimTemplates = [] } = spec;
  if (template === undefined) return [];
  return Array.from({ length: replicas }, (_, ordinal) => {
    const name = serviceName === undefined ? metadata.name : `${metadata.name}-${ordinal}`;
    const claims = volumeClaimTemplates.map(({ metadata: claim }) => ({
      name: claim.name,
      persistentVolumeClaim: { claimName: `${claim.name}-${name}` },
    }));
    return {
      kind,
      name,
      host: serviceName === undefined ? undefined : `${name}.${serviceName}.${serviceDomain}`,
      zone: `zone-${name}`,
      spec: template.spec,
      volumes: [...(template.spec.volumes ?? []), ...claims],
    };
  });
}

/** Returns the pods of a release, including that of the Job which precedes an upgrade. */
export async function renderPods(release: string, values: string): Promise<readonly Pod[]> {
  const { stdout } = await execute('helm', [
    'template',
    release,
    chartDirectory,
    '--namespace=default',
    '--is-upgrade',
    `--set=image.repository=${imageRepository},${values}`,
  ]);
  return (loadAll(stdout) as (Controller | null)[]).flatMap((each) =>
    each === null ? [] : listPods(each),
  );
}

function listVariables({ name: podName, zone, spec }: Pod): readonly string[] {
  const fields = new Map([
    ['metadata.name', podName],
    ["metadata.labels['topology.kubernetes.io/zone']", zone],
  ]);
  const variables = new Map<string, string>();
  for (const { name, value, valueFrom } of spec.containers[0].env) {
    const text = value ?? fields.get(valueFrom?.fieldRef.fieldPath ?? '');
    if (text === undefined) throw new Error(`the tests cannot fill in the variable ${name}`);
    // `$(NAME)` refers to an earlier variable.
    const expand = (all: string, earlier: string): string => variables.get(earlier) ?? all;
    variables.set(name, text.replace(/\$\((\w+)\)/g, expand));
  }
  return [...variables].map((pair) => pair.join('='));
}

/** Returns the options, the image and the arguments. `sources` has the directory of each volume. */
export function toPodmanArguments(
  pod: Pod,
  sources: ReadonlyMap<string, string>,
): readonly string[] {
  const { containers, securityContext: ids, terminationGracePeriodSeconds = 30 } = pod.spec;
  const [{ image, args, resources, securityContext, volumeMounts }] = containers;
  return [
    `--name=${pod.name}`,
    `--hostname=${pod.name}`,
    ...listVariables(pod).map((variable) => `--env=${variable}`),
    ...volumeMounts.map(
      ({ name, mountPath, readOnly = false }) =>
        `--volume=${sources.get(name)}:${mountPath}:${readOnly ? 'ro' : 'rw'}`,
    ),
    `--user=${ids.runAsUser}:${ids.runAsGroup}`,
    `--group-add=${ids.fsGroup}`,
    // Kubernetes adds no user to /etc/passwd and no tmpfs, and ignores the image's volumes and health check.
    '--passwd=false',
    '--read-only-tmpfs=false',
    '--image-volume=ignore',
    '--no-healthcheck',
    `--read-only=${securityContext.readOnlyRootFilesystem}`,
    ...securityContext.capabilities.drop.map((capability) => `--cap-drop=${capability}`),
    ...(securityContext.allowPrivilegeEscalation ? [] : ['--security-opt=no-new-privileges']),
    // podman writes 2G for 2Gi.
    `--memory=${resources.limits.memory.replace(/i$/, '')}`,
    `--stop-timeout=${terminationGracePeriodSeconds}`,
    image,
    ...args,
  ];
}

/** Returns the URL of a probe, or undefined if the pod has none. */
export function findProbeUrl(
  { spec }: Pod,
  probe: 'readinessProbe' | 'livenessProbe',
  address: string,
): string | undefined {
  const [container] = spec.containers;
  const request = container[probe]?.httpGet;
  if (request === undefined) return undefined;
  const port = container.ports?.find(({ name }) => name === request.port)?.containerPort;
  return `${request.scheme.toLowerCase()}://${address}:${port}${request.path}`;
}
