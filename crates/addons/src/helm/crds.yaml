# The fields are those of k3s. There are no defaults, so that an object shows what its user has chosen.
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: helmcharts.helm.cattle.io}
  spec:
    group: helm.cattle.io
    scope: Namespaced
    names: {kind: HelmChart, listKind: HelmChartList, plural: helmcharts, singular: helmchart, shortNames: [hc]}
    versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
      - {name: Repo, type: string, jsonPath: .spec.repo}
      - {name: Chart, type: string, jsonPath: .spec.chart}
      - {name: Version, type: string, jsonPath: .spec.version}
      - {name: TargetNamespace, type: string, jsonPath: .spec.targetNamespace}
      - {name: Ready, type: string, jsonPath: ".status.conditions[?(@.type=='Ready')].status"}
      - {name: Failed, type: string, jsonPath: ".status.conditions[?(@.type=='Failed')].status"}
      - {name: Job, type: string, jsonPath: .status.jobName, priority: 10}
      schema:
        openAPIV3Schema:
          type: object
          description: A Helm release, which has the name of this object.
          properties:
            spec:
              type: object
              properties:
                chart: {type: string, description: "The chart's name in repo, an oci:// reference, or an archive's URL."}
                chartContent: {type: string, description: "The chart's archive in base64. It overrides chart."}
                repo: {type: string, description: The URL of a chart repository.}
                version: {type: string, description: "A version or a range. Default: the latest at each upgrade."}
                targetNamespace: {type: string, description: "The release's namespace. Default: this object's."}
                createNamespace: {type: boolean}
                set:
                  type: object
                  description: Single values, which override all others.
                  additionalProperties: {x-kubernetes-int-or-string: true}
                valuesContent: &valuesContent {type: string, description: Values as YAML text.}
                values: &values
                  x-kubernetes-preserve-unknown-fields: true
                  description: Values, which override valuesContent.
                valuesSecrets: &valuesSecrets
                  type: array
                  description: Values as YAML text in Secrets of this namespace, which override values.
                  items:
                    type: object
                    properties:
                      name: {type: string}
                      keys: {type: array, items: {type: string}}
                      ignoreUpdates: {type: boolean, description: "The Secret is optional, and its changes cause no upgrade."}
                failurePolicy: &failurePolicy
                  type: string
                  enum: [abort, reinstall, retry]
                  description: "What happens to a release that has failed. Default: retry."
                serverSide: &serverSide {type: string, enum: ["true", "false", auto]}
                forceConflicts: {type: boolean}
                takeOwnership: {type: boolean}
                timeout: {type: string, description: "How long Helm waits for each step. Default: 5m."}
                backOffLimit: {type: integer, format: int32, description: "How often a failure is retried. Default: 1000."}
                authSecret: &reference {type: object, properties: {name: {type: string}}, x-kubernetes-map-type: atomic}
                authPassCredentials: {type: boolean}
                dockerRegistrySecret: *reference
                repoCA: {type: string}
                repoCAConfigMap: *reference
                insecureSkipTLSVerify: {type: boolean}
                plainHTTP: {type: boolean}
                driver: {type: string, enum: [secret, configmap]}
                helmVersion: {type: string}
                bootstrap: {type: boolean, description: Helm must run before the pod network exists.}
                jobImage: {type: string, description: Run Helm in a Job with this image.}
                podSecurityContext: &anyObject {type: object, x-kubernetes-preserve-unknown-fields: true}
                securityContext: *anyObject
            status:
              type: object
              properties:
                observedGeneration: {type: integer, format: int64}
                jobName: {type: string, description: The Job in kube-system that runs Helm now.}
                conditions: {type: array, items: *anyObject}
                progress: *anyObject
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: helmchartconfigs.helm.cattle.io}
  spec:
    group: helm.cattle.io
    scope: Namespaced
    names:
      kind: HelmChartConfig
      listKind: HelmChartConfigList
      plural: helmchartconfigs
      singular: helmchartconfig
      shortNames: [hcc]
    versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          description: Overrides parts of the HelmChart that has the same namespace and name.
          properties:
            spec:
              type: object
              properties:
                valuesContent: *valuesContent
                values: *values
                valuesSecrets: *valuesSecrets
                failurePolicy: *failurePolicy
                serverSide: *serverSide
                forceConflicts: {type: boolean}
