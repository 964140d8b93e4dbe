# Edit config.yaml and run `kubectl create --save-config -k DIRECTORY`, or use this directory as a base.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: kube-system
resources:
- daemonset.yaml
- rbac.yaml
configMapGenerator:
- name: vipcast
  files:
  - config.yaml
generatorOptions:
  # vipcast reloads its configuration, so a change need not recreate the pods.
  disableNameSuffixHash: true
