//! Keeps printed secrets from the other users of the machine.

use crate::output::CliError;

/// Makes standard output private if it is a regular file. Call this before a secret is printed.
///
/// A file that already has content, such as a log or a list of tokens, keeps the access of its group, which is
/// probably deliberate. Files that the shell has just created have only what the umask gave them.
pub fn protect_stdout() -> Result<(), CliError> {
    #[cfg(unix)]
    {
        use quorate_client::named_file::Rights;
        use rustix::fs::{FileType, Mode, fchmod, fstat};
        let out = std::io::stdout();
        let Some(file) = fstat(&out).ok().filter(|it| FileType::from_raw_mode(it.st_mode).is_file()) else {
            return Ok(());
        };
        let (mode, shared) = (Mode::from_raw_mode(file.st_mode), Mode::RWXG | Mode::RWXO);
        let private = mode.difference(if file.st_size == 0 { shared } else { Mode::RWXO });
        // It is enough that others cannot read the file, if it belongs to someone else.
        if private != mode
            && let Err(error) = Rights::of_invoker().run(|| fchmod(&out, private))
            && mode.contains(Mode::ROTH)
        {
            let hint = "write to a file of your own, or to a pipe";
            let error = CliError::system("cannot make the output file private", &std::io::Error::from(error), hint);
            return Err(error.outcome(crate::output::Outcome::NotApplied));
        }
    }
    Ok(())
}
