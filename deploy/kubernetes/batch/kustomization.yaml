# The peers become an indexed Job, whose pods end. The node stays, and has their states in /states.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - states.yaml
configMapGenerator:
  - name: panmesh-settings
    behavior: merge
    literals:
      - PANMESH_STAY=false
patches:
  - target:
      kind: StatefulSet
      name: panmesh-peer
    patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: panmesh-peer
      spec:
        template:
          spec:
            containers:
              - name: peer
                env:
                  - name: POD_INDEX
                    valueFrom:
                      fieldRef:
                        fieldPath: metadata.annotations['batch.kubernetes.io/job-completion-index']
                volumeMounts:
                  - {name: state, mountPath: /state, subPathExpr: peer-$(POD_INDEX)}
  - target:
      kind: StatefulSet
      name: panmesh-peer
    options:
      allowKindChange: true
    patch: |-
      - {op: replace, path: /apiVersion, value: batch/v1}
      - {op: replace, path: /kind, value: Job}
      - {op: remove, path: /spec/serviceName}
      - {op: remove, path: /spec/podManagementPolicy}
      - {op: remove, path: /spec/selector}
      - {op: remove, path: /spec/volumeClaimTemplates}
      - {op: copy, from: /spec/replicas, path: /spec/parallelism}
      - {op: move, from: /spec/replicas, path: /spec/completions}
      - {op: add, path: /spec/completionMode, value: Indexed}
      # A pod that fails is replaced, and keeps its log. Two pods must not hold one state.
      - {op: add, path: /spec/template/spec/restartPolicy, value: Never}
      - {op: add, path: /spec/podReplacementPolicy, value: Failed}
      - op: add
        path: /spec/template/spec/volumes/-
        value: {name: state, persistentVolumeClaim: {claimName: panmesh-states}}
      # Only one machine can mount a volume that is ReadWriteOnce.
      - op: add
        path: /spec/template/spec/affinity
        value:
          podAffinity:
            requiredDuringSchedulingIgnoredDuringExecution:
              - topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/component: bootstrap
  # kubectl cp needs a pod that still runs.
  - target:
      kind: StatefulSet
      name: panmesh-bootstrap
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: {name: states, mountPath: /states, readOnly: true}
      - op: add
        path: /spec/template/spec/volumes/-
        value: {name: states, persistentVolumeClaim: {claimName: panmesh-states}}
  # A budget in percent needs a controller that can be scaled.
  - patch: |-
      $patch: delete
      apiVersion: policy/v1
      kind: PodDisruptionBudget
      metadata:
        name: panmesh-peer
