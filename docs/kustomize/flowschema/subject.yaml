# Applies an overlay's namespace to the account that the FlowSchema names.
namespace:
- kind: FlowSchema
  path: spec/rules/subjects/serviceAccount/namespace
