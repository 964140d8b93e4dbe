# Add this directory to an overlay that moves vipcast out of kube-system. It needs Kubernetes 1.29.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- flowschema.yaml
configurations:
- subject.yaml
