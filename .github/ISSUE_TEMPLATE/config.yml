contact_links:
  - name: Report a vulnerability
    url: https://github.com/pyserve/pyserve/security/advisories/new
    about: Report security problems privately.
