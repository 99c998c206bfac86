name: Bug report
description: PyServe does something other than what the manual says.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Remove keys, tokens and passwords from everything that you paste. Report vulnerabilities privately, as SECURITY.md describes.
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `pyserve version`, and how it is installed (package, container, source).
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: The smallest config file and the commands. `pyserve up config.yaml` runs a cluster on one machine.
    validations:
      required: true
  - type: textarea
    id: result
    attributes:
      label: Expected and actual result
    validations:
      required: true
  - type: textarea
    id: output
    attributes:
      label: Diagnostics
      description: Logs, `pyservectl status`, and for a failed request `pyservectl why REQUEST-ID`.
      render: text
