"""Operations on data directories: backup, restore, rejoin and a forced member list."""
