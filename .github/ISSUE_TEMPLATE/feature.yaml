name: Feature request
description: Something that PyServe cannot do yet.
labels: [enhancement]
body:
  - type: textarea
    id: goal
    attributes:
      label: What do you want to achieve?
    validations:
      required: true
  - type: textarea
    id: today
    attributes:
      label: How do you do it today?
      description: A workaround, or the config of another proxy that does it.
