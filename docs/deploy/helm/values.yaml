image:
  # Required. No registry has the image: build it from ../Dockerfile, and push it to your own.
  repository: ''
  # Defaults to the chart's appVersion.
  tag: ''
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of nodes. Before you lower it, run `quorate node decommission` for the last pods.
replicaCount: 3

# Read replicas hold all shards and never vote. They get the StatefulSet and the Service NAME-reader.
# They inherit the other values of this file, except for `service`. To change one for them, set
# options, resources, persistence, service, nodeSelector, tolerations, podAntiAffinity or
# topologySpreadConstraints here.
readers:
  # Before you lower this number, run `quorate node decommission` for the last pods.
  count: 0

# Defaults to the name of the StatefulSet. It cannot change later.
clusterId: ''
# After the first start, set the identity that `quorate cluster status` shows. Pods that have all
# lost their volumes then wait, instead of forming an empty cluster.
expectCluster: ''
clusterDomain: cluster.local

# These values apply to the first start only.
bootstrap:
  # If false, the pods wait for `quorate cluster init` or `quorate backup restore`.
  enabled: true
  # The number of shards, or auto for as few as the cluster needs. The autopilot adds more as it grows.
  shards: auto
  # The number of replicas of each shard.
  replicas: 3
  # With TLS, the certificate user who gets all permissions.
  admin: admin

tls:
  # A Secret with the ca.crt, tls.crt and tls.key of a node, which all pods share. They pick up a
  # renewed certificate without a restart. It is required unless `insecure` is true.
  #   quorate cert ca && quorate cert user admin
  #   quorate cert node pod --host localhost,NAME.NAMESPACE.svc.cluster.local
  #   kubectl create secret generic quorate-tls --from-file=pod
  secretName: ''

# If true, clients need no credentials unless access control is on, so any pod can read and change
# everything. It is needed without TLS, and while you turn on TLS or access control in a running cluster.
insecure: false

# Scheduled backups, which a pod of its own takes with `quorate backup run`.
backup:
  # Either s3://BUCKET/PATH, or the path at which to mount claimName. Empty means no backups.
  to: ''
  every: 1h
  # The time between two restore points, such as 10s. Empty means none. A standby needs them.
  pointEvery: ''
  # The last `keep` backups are kept, and the last one of `keepDaily` days.
  keep: 24
  keepDaily: 14
  # The most bytes to read from the nodes per second, such as 20MiB.
  rate: ''
  # If true, the pod takes no backups, and waits for `kubectl exec`. A restore needs that.
  paused: false
  # The pod's service account, through which EKS gives it an AWS role.
  serviceAccount:
    create: false
    # The account to create, by default NAME-backup, or else an existing one.
    name: ''
    # The annotations of a created account, such as eks.amazonaws.com/role-arn.
    annotations: {}
  podAnnotations: {}
  # Further environment variables, such as AWS_REGION. ../../operate/s3.md lists them.
  extraEnv: []
  # Further volumes and their mounts, for example with a private CA. A mount at /tmp replaces the
  # emptyDir in which restore points are merged.
  extraVolumes: []
  extraVolumeMounts: []
  # A Secret with environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  envSecretName: ''
  # A PersistentVolumeClaim that you have created, so that it outlives the release.
  claimName: ''
  # A Secret with the certificate of a user who may take backups. Defaults to the nodes' certificate.
  tlsSecretName: ''
  resources:
    requests:
      cpu: 250m
      memory: 1Gi
    limits:
      memory: 2Gi

# A standby cluster follows the restore points of another cluster, and serves nothing until it is
# promoted. Its nodes do not bootstrap, and its clusterId must differ from the primary's.
# The agent's pod replaces the backup pod, and takes its service account, annotations, variables,
# extra volumes and resources from `backup`.
standby:
  # Either the primary's s3://BUCKET/PATH, or the path at which to mount claimName. Empty means that
  # this cluster is no standby. Clear it after the promotion.
  from: ''
  # A PersistentVolumeClaim with the primary's backups, which is mounted read-only.
  claimName: ''
  # How far the standby stays behind the primary, such as 1h.
  delay: ''
  # A standby cannot split its shards, so allow for growth. Each has bootstrap.replicas replicas.
  shards: 8

# Host names under which browsers reach the dashboard, such as that of an Ingress. The names of the
# client Service and `localhost` are always allowed.
httpAllowedHosts: []

# Further server options, by the names of their flags, such as `log-level: debug`.
options: {}
# Further environment variables of the nodes, each with `name`, and `value` or `valueFrom`.
extraEnv: []

# Kubernetes does not allow changes to these values after the installation.
persistence:
  size: 20Gi
  # Defaults to the cluster's default class. Every write waits for an fsync, so choose SSDs.
  storageClassName: ''

# A node uses about one core. A CPU limit would stall it and cause elections. A node sizes all
# its caches and buffers from the memory limit. With at least 4Gi for each node, these entries of
# extraEnv make large values faster:
#   - { name: MALLOC_MMAP_THRESHOLD_, value: '8388608' }
#   - { name: MALLOC_TRIM_THRESHOLD_, value: '67108864' }
resources:
  requests:
    cpu: 1
    memory: 2Gi
  limits:
    memory: 2Gi

# The client Service.
service:
  type: ClusterIP
  annotations: {}

# A ServiceMonitor for the Prometheus Operator, which must be installed.
serviceMonitor:
  enabled: false
  # The labels by which your Prometheus selects its ServiceMonitors.
  labels: {}
  # With access control, a Secret whose key `token` holds the token of any user.
  tokenSecretName: ''

# With RollingUpdate, `helm upgrade` fails unless the cluster is healthy. With OnDelete, a pod is
# updated only when you delete it, so you can repair a broken pod first.
updateStrategy: RollingUpdate
# A stopping pod keeps serving this long, until the Service has stopped sending it connections.
stopDelayMs: 5000
# This covers the stop delay and the handover of leaderships, with a wide margin.
terminationGracePeriodSeconds: 60
# A rolling update pauses this long after each pod, until DNS caches have its new address.
# Kubernetes before 1.34 ignores this, and waits only until the pod is ready.
minReadySeconds: 30

# `required` puts each pod on its own machine. `preferred` suits a test cluster with fewer machines,
# where one failure can take several replicas of a shard.
podAntiAffinity: required
# Defaults to an even spread over zones, where the scheduler can achieve it.
topologySpreadConstraints: []
nodeSelector:
  kubernetes.io/os: linux
tolerations: []
priorityClassName: ''
podAnnotations: {}
podLabels: {}

# On OpenShift, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
